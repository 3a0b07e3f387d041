#!/usr/bin/env bash
# The time that pages of the web UI take with 5,000 services, and the agent's processor time for an open tab:
#
#     cargo build --release -p lictor && tests/benches/ui.sh [SECONDS_PER_ROW]
#
# curl stands in for the tab, and asks as the page's script does. LICTOR names another binary, ADDRESS another address.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/benches/common.sh
seconds=${1:-30}
address=${ADDRESS:-127.0.0.1}
port=${PORT:-18500}
need curl

data=$(mktemp -d target/bench.XXXXXX)
"${LICTOR:-target/release/lictor}" agent -dev -bind "$address" -client "$address" -http-port "$port" -server-port 0 -serf-lan-port 0 \
  -serf-wan-port -1 -dns-port -1 -log-level warn >"$data/log" 2>&1 &
agent=$!
trap 'kill $agent 2>/dev/null || true; wait; rm -rf "$data"' EXIT
url=http://$address:$port
await_leader "$url" $agent "$data/log"

# Prints the lines of curl's configuration that register the instance of a service with a status and an output.
registration() {
  printf 'url = %s/v1/catalog/register\nrequest = PUT\n' "$url"
  printf 'data = {"Node":"n%d","Address":"10.0.0.1","Service":{"Service":"s%d"},' $(($1 % 500)) "$1"
  printf '"Check":{"Name":"c%d","ServiceID":"s%d","Status":"%s","Output":"%s"}}\n' "$1" "$1" "$2" "$3"
}
for n in $(seq 5000); do
  [ "$n" = 1 ] || echo next
  if ((n % 100)); then registration "$n" passing ok; else registration "$n" critical refused; fi
done | curl -sf -K - >/dev/null

echo '| page | median of 21 | size |'
echo '|---|---:|---:|'
for page in services 'services?page=100' 'services?q=s49' services/s100 nodes 'find?q=49'; do
  for _ in $(seq 21); do curl -sf -o /dev/null -w '%{time_total} %{size_download}\n' "$url/ui/dc1/$page"; done |
    sort -n | awk -v page="$page" 'NR == 11 { printf "| `%s` | %.1f ms | %d KiB |\n", page, $1 * 1000, $2 / 1024 }'
done

tab() {
  local cursor=0 end=$((SECONDS + seconds)) next
  while ((SECONDS < end)); do
    next=$(curl -s -m $((end - SECONDS)) -H "X-Lictor-Seen: $cursor" "$url/ui/dc1/services" | grep -o 'data-cursor="[^"]*' || true)
    [ -z "$next" ] || cursor=${next#*\"}
    sleep 0.2
  done
}
changes() {
  local end=$((SECONDS + seconds))
  while ((SECONDS < end)); do
    registration 100 critical "$RANDOM" | curl -sf -K - >/dev/null
    sleep 0.1
  done
}
tab_and_changes() {
  changes &
  tab
  wait $!
}
# Prints the share of a core that the agent takes while a command runs.
row() {
  local name=$1 before start=$EPOCHREALTIME
  shift
  before=$(awk '{ print $14 + $15 }' /proc/$agent/stat)
  "$@"
  awk -v name="$name" -v before="$before" -v hz="$(getconf CLK_TCK)" -v start="$start" -v end="$EPOCHREALTIME" \
    '{ printf "| %s | %.2f %% |\n", name, ($14 + $15 - before) / hz / (end - start) * 100 }' /proc/$agent/stat
}
printf '\n| agent | of a core |\n|---|---:|\n'
row 'idle' sleep "$seconds"
row 'idle, one tab' tab
row 'a failing check changes ten times a second' changes
row 'the same, one tab' tab_and_changes
