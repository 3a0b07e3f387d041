#!/usr/bin/env bash
# What a filter adds to a listing of 5,000 instances, by wrk (Debian: apt-get install wrk):
#
#     cargo build --release -p lictor && tests/benches/filter.sh [ROUNDS]
#
# Each row is the median of rounds that take turns. The first filters choose all instances, so that the answer is as long as without them.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/benches/common.sh
rounds=${1:-5}
port=${PORT:-18700}
need wrk

data=$(mktemp -d target/bench.XXXXXX)
target/release/lictor agent -dev -bind 127.0.0.1 -client 127.0.0.1 -http-port "$port" -server-port $((port + 1)) \
  -log-level warn >"$data/log" 2>&1 &
agent=$!
trap 'kill $agent 2>/dev/null || true; wait $agent 2>/dev/null || true; rm -rf "$data"' EXIT
url=http://127.0.0.1:$port
await_leader "$url" $agent "$data/log"

for number in $(seq 5000); do
  service="{'ID': 'web$number', 'Service': 'web', 'Tags': ['v$((number % 10))'], 'Meta': {'env': 'prod'}}"
  check="{'Name': 'page$number', 'ServiceID': 'web$number', 'Status': 'passing'}"
  printf 'next\nurl = %s/v1/catalog/register\nrequest = PUT\ndata = "%s"\n' "$url" \
    "{'Node': 'n$((number % 500))', 'Address': '10.0.0.1', 'Service': $service, 'Check': $check}"
done | sed "1d; s/'/\\\\\"/g" | curl -sf -K - >/dev/null

filters=('' 'Service.Meta.env == prod' 'Service.ID matches "^web" and Checks.Status == passing' 'v3 in Service.Tags')
for _ in $(seq "$rounds"); do
  for row in "${!filters[@]}"; do
    target=$(curl -sfG -o "$data/answer$row" -w '%{url_effective}' --data-urlencode "filter=${filters[row]}" "$url/v1/health/service/web")
    wrk -t1 -c1 -d1s "$target" | awk '/Requests\/sec/ { print 1000 / $2 }' >>"$data/$row"
  done
done
median() {
  sort -n "$data/$1" | sed -n "$(((rounds + 1) / 2))p"
}
echo '| filter | answer | time | ratio |'
echo '|---|---:|---:|---:|'
for row in "${!filters[@]}"; do
  awk -v name="${filters[row]:-none}" -v time="$(median "$row")" -v plain="$(median 0)" -v bytes="$(wc -c <"$data/answer$row")" \
    'BEGIN { printf "| %s | %d KB | %.1f ms | %.2f |\n", name, bytes / 1000, time, time / plain }'
done
