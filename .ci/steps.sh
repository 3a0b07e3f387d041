# shellcheck shell=bash
# Runs and times the steps of `.ci/run` and `.ci/full`. Source this file from the root of the repository, in bash 4.4 or
# later.
#
# A step is a command or a function. It runs in its own process group, so the first failure can stop all other steps
# with their children.

logs=$PWD/target/ci
rm -rf "$logs"
mkdir -p "$logs"
touch "$logs/provided" "$logs/times"

# The process IDs and the titles of the running steps, by name.
declare -A running=() titles=()

# Each step writes its name and its exit status to this pipe. `wait -n` would miss a step that has already ended.
mkfifo "$logs/ended"
exec {ended}<>"$logs/ended"

# Runs a step and waits for it: step TITLE COMMAND...
step() {
  printf '\n== %s (%ds)\n' "$1" "$SECONDS"
  launch foreground "$@"
  await foreground
}

# Starts a step in the background, and prints its output when it ends: start NAME TITLE COMMAND...
start() {
  launch "$@" >"$logs/$1.log"
}

# Runs a command with the processor time that the other steps leave. Only a step may call this function.
idly() {
  renice -n 19 -p "$BASHPID" >/dev/null
  "$@"
}

launch() {
  titles[$1]=$2
  set -m
  (
    set +em
    TIMEFORMAT='%R %U %S'
    { time { (set -e && "${@:3}") 2>&1 {ended}>&-; }; } 2>"$logs/$1.time"
    echo "$1 $?" >&"$ended"
  ) </dev/null &
  running[$1]=$!
  set +m
}

# Waits for the named steps, if they are running. Exits as soon as any step fails.
await() {
  local wanted name status
  for wanted; do
    while [ -n "${running[$wanted]:-}" ]; do
      read -r name status <&"$ended"
      wait "${running[$name]}"
      unset "running[$name]"
      report "$name"
      if [ "$status" != 0 ]; then
        failed="${titles[$name]} (exit status $status)"
        exit 1
      fi
    done
  done
}

# Prints the output of a background step that has ended, and the times of any step.
report() {
  local title=${titles[$1]}
  if [ "$1" != foreground ]; then
    title+=", in the background"
    printf '\n== %s (ended at %ds)\n' "$title" "$SECONDS"
    cat "$logs/$1.log"
  fi
  tail -n 1 "$logs/$1.time" | tr , . |
    awk -v title="$title" '{ printf "%6.0f s elapsed %6.0f s of processor time   %s\n", $1, $2 + $3, title }' |
    tee -a "$logs/times"
}

# Sends a signal to all running steps.
signal() {
  kill "-$1" -- "${running[@]/#/-}" 2>/dev/null || true
}

# Declares prerequisites as present: a test that misses one of them fails instead of skipping (tests/require).
provide() {
  echo "$*" >>"$logs/provided"
}

# Runs a test command with the declared prerequisites, and lists the tests that it has skipped.
run_tests() {
  local status=0
  LICTOR_TEST_PROVIDED=$(cat "$logs/provided") "$@" 2>&1 | tee "$logs/tests.log" || status=$?
  printf '\nSkipped tests:\n'
  grep -o 'SKIPPED .*' "$logs/tests.log" | sort -u || echo none
  grep '^test result:' "$logs/tests.log" >>"$logs/results" || true
  return "$status"
}

# Installs a Debian package if its program is missing: need PROGRAM PACKAGE
need() {
  command -v "$1" >/dev/null || { apt-get update && apt-get install -y --no-install-recommends "$2"; }
}

# Prints an excerpt of the first failed tests in a log of `cargo test`, and names the others: excerpt_failures LOG
#
# Some CI systems keep only the end of the output, so the result has at most 20 lines.
excerpt_failures() {
  awk -v max_tests=3 -v max_lines=5 '
    # Omits the middle, because the dump of a process ends with its standard error.
    function shortened(line) {
      return length(line) <= 400 ? line : substr(line, 1, 240) " [...] " substr(line, length(line) - 152)
    }
    /^---- .* stdout ----$/ {
      names[++count] = substr($0, 6, length($0) - 17)
      lines = has_panicked = 0
      is_open = 1
      next
    }
    /process didn.t exit successfully: .*\(signal: / {
      names[++count] = "a test executable"
      excerpts[count] = shortened($0) "\n"
    }
    /^(failures:$|test result:|error:)/ { is_open = 0 }

    # The first panic replaces the earlier output of the test.
    is_open && !has_panicked && /^thread .* panicked at / {
      excerpts[count] = ""
      lines = 0
      has_panicked = 1
      sub(/^thread .* panicked at /, "panicked at ")
    }
    has_panicked && /^(note: run with|stack backtrace:|-- the last lines of process)/ { is_open = 0 }
    is_open && NF && lines++ < max_lines { excerpts[count] = excerpts[count] "  " shortened($0) "\n" }

    END {
      for (i = 1; i <= count && i <= max_tests; i++) printf "failed: %s\n%s", shortened(names[i]), excerpts[i]
      for (; i <= count; i++) others = others " " names[i]
      if (others != "") print shortened("failed, " count - max_tests " more:" others)
    }
  ' "$1"
}

summarize() {
  local status=$?
  signal TERM
  signal CONT
  printf '\n== times\n'
  cat "$logs/times"
  awk -v elapsed="$SECONDS" '{ sum += $4 } END { printf "%6d s elapsed %6d s of processor time   total\n\n", elapsed, sum }' \
    "$logs/times"
  if [ -e "$logs/results" ]; then
    awk '{ passed += $4; failed += $6 } END { printf "tests: %d passed, %d failed\n", passed, failed }' "$logs/results"
  fi
  if [ "$status" != 0 ]; then
    [ ! -e "$logs/tests.log" ] || excerpt_failures "$logs/tests.log" || true
    echo "FAILED: ${failed:-the script ended early}"
  fi
}
trap summarize EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
