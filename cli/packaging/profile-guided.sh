# shellcheck shell=bash disable=SC2154 # `build` sources this file, and defines the variables.
# The steps of `build --profile-guided`: compile an agent that counts its branches, run benchmarks with that agent, and
# compile the agent again with the counts.

# The arguments of tests/benches/compare for each run. Code that no run reaches is optimized for size.
TRAINING=(
  "cost --seconds 1"
  "requests --seconds 1 --only follower"
  "watchers --scale 0.1"
  "changes --seconds 1"
)

# The crates in which every request spends time.
HOT_CRATES=(lictor_core lictor_api lictor_http lictor_runtime)

# Fails unless the tools are installed, and sets `profdata`. The format of raw profiles changes between LLVM's releases.
find_training_tools() {
  local wanted found candidate
  wanted=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
  local remedy="run 'rustup component add llvm-tools', or set LLVM_PROFDATA to the program from LLVM $wanted"
  profdata=${LLVM_PROFDATA:-}
  for candidate in "$(rustc --print target-libdir)/../bin/llvm-profdata" "llvm-profdata-$wanted" llvm-profdata; do
    [ -n "$profdata" ] || profdata=$(command -v "$candidate") || true
  done
  command -v "$profdata" >/dev/null || fail "${profdata:-llvm-profdata} is missing: $remedy"
  found=$("$profdata" merge --version | sed -n 's/.*LLVM version \([0-9]*\).*/\1/p') || true
  [ "$found" = "$wanted" ] || fail "$profdata is from LLVM ${found:-of an unknown version}, but rustc uses LLVM $wanted: $remedy"
  command -v wrk >/dev/null || fail "wrk is missing, and the training needs it: install the package wrk"
}

# Prints RUSTFLAGS and the given flags for CARGO_ENCODED_RUSTFLAGS, which allows spaces in paths.
encode_flags() {
  local flags
  read -ra flags <<<"${RUSTFLAGS:-}"
  flags+=("$@")
  local IFS=$'\x1f'
  echo "${flags[*]}"
}

# Runs the training with the instrumented agent $1, and writes the profile to the file $2.
train() {
  local raw=$2.raw run arguments
  rm -rf "$raw" "$2"
  for run in "${TRAINING[@]}"; do
    read -ra arguments <<<"$run"
    echo "training: $run" >&2
    LLVM_PROFILE_FILE=$raw/%m.profraw tests/benches/compare "${arguments[@]}" --lictor "$1" --rounds 1 --no-peers >/dev/null
  done

  "$profdata" merge --output "$2" "$raw" || fail "the training has written no usable profile to $raw"
  # The benchmarks also run commands such as `lictor tls`, so a profile can exist although no agent has written one.
  [[ $("$profdata" show --topn=1000 "$2") == *lictor_http* ]] || fail "the profile $2 has no counts of an agent's requests"
}

# Fails unless the compiler has used the profile. $1 is a file with Cargo's messages. The compiler ignores counts whose
# symbols it does not find, and puts a function into a section `.text.hot` only if it has counts.
expect_hot_code() {
  local crate library
  for crate in "${HOT_CRATES[@]}"; do
    library=$(grep -o "[^\"]*/lib$crate-[0-9a-f]*\.rlib" "$1") || fail "Cargo has not built $crate"
    [[ $(objdump --section-headers "$library" 2>/dev/null) == *" .text.hot."* ]] ||
      fail "the compiler has not used the profile for $crate: both builds need the same sources and settings"
  done
}

# Builds the agent, and sets `binary`. Both builds must use `compile`, because Cargo's settings determine the symbols' names.
build_guided_agent() {
  local folder
  folder=$(realpath -m "$target/profile-guided")
  local options=(--bin lictor --target-dir "$folder") profile=$folder/agent.profdata
  binary=$folder/$triple/dist/lictor

  # Zig cannot link the profiler's runtime. Only this machine runs the instrumented agent, so the system's linker suffices.
  CARGO_ENCODED_RUSTFLAGS=$(encode_flags "-Cprofile-generate=$folder/unused" -Clinker=cc) compile "${options[@]}"
  train "$binary" "$profile"
  CARGO_ENCODED_RUSTFLAGS=$(encode_flags "-Cprofile-use=$profile") compile "${options[@]}" \
    --message-format json-render-diagnostics >"$folder/messages"
  expect_hot_code "$folder/messages"
  [[ $(objdump --section-headers "$binary") != *__llvm_prf_* ]] || fail "$binary would write a profile: check RUSTFLAGS"
}
