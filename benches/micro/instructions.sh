#!/usr/bin/env bash
# Counts the instructions and allocations of lookups and requests, and compares them with
# instructions.txt. A count is the same on a busy machine and on an idle one, so it catches small
# regressions that a timing would lose in its noise.
#
#   benches/micro/instructions.sh [--check]   fails on over 2 % more instructions, or more allocations
#   benches/micro/instructions.sh --record    accepts the current figures
#
# PROFILE chooses the Cargo profile; the default is release. A second argument names a counting
# program that is already built.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/../.."

readonly RECORD=benches/micro/instructions.txt
readonly MORE_PERCENT_MAX=2
readonly PROFILE=${PROFILE:-release}

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# What the figures depend on besides the code.
compiler() {
    rustc -vV | awk -v profile="$PROFILE" '
        /^host:/ { host = $2 }
        /^release:/ { print host, "rustc", $2, profile }'
}

# Prints the path of the program. With `--package`, its dependencies would get other features than the
# server's, and be compiled again.
build() {
    cargo build --locked --profile "$PROFILE" --features instructions --bin instructions \
        --message-format=json-render-diagnostics |
        sed -n 's/.*"name":"instructions".*"executable":"\([^"]*\)".*/\1/p'
}

# Prints each case with its instructions and allocations per operation.
count() {
    valgrind --quiet --tool=callgrind --instr-atstart=no --toggle-collect='instructions::callgrind::counted*' \
        --combine-dumps=yes --compress-strings=no --callgrind-out-file="$scratch/calls" \
        "$program" >"$scratch/log" 2>&1 || fail "$(<"$scratch/log")"
    awk -F '[= ]' '
        /^desc: Trigger: dump / { name = $4; operations = $5; allocations = 0 }
        $1 == "cfn" { allocates = $2 ~ /^(malloc|calloc|realloc|posix_memalign)$/ }
        $1 == "calls" && allocates { allocations += $2; found_allocator = 1 }
        $1 == "totals:" && name {
            if ($2 == 0) found_empty = 1
            printf "%-14s %9.2f %6.2f\n", name, $2 / operations, allocations / operations
            name = ""
        }
        END { exit found_empty || !found_allocator }' "$scratch/calls" ||
        fail "callgrind did not find the functions to count; is the program stripped?"
}

record() {
    {
        echo "# Instructions and allocations per operation, written by instructions.sh --record"
        echo "# $(compiler)"
        cat "$scratch/counts"
    } | tee "$RECORD"
}

check() {
    awk -v most="$MORE_PERCENT_MAX" '
        BEGIN { printf "%-14s %12s %9s %9s %12s %9s\n", "case", "instructions", "recorded", "change", "allocations", "recorded" }
        /^#/ { next }
        NR == FNR { instructions[$1] = $2; allocations[$1] = $3; next }
        !($1 in instructions) { printf "%-14s %12.2f  not recorded\n", $1, $2; failed = 1; next }
        {
            more = ($2 / instructions[$1] - 1) * 100
            verdict = ""
            if (more > most) verdict = "  too many instructions"
            if ($3 > allocations[$1]) verdict = verdict "  too many allocations"
            if (verdict) failed = 1
            printf "%-14s %12.2f %9.2f %+7.1f %% %12.2f %9.2f%s\n", $1, $2, instructions[$1], more, $3, allocations[$1], verdict
            delete instructions[$1]
        }
        END {
            for (name in instructions) { printf "%-14s  not counted\n", name; failed = 1 }
            exit failed
        }' "$RECORD" "$scratch/counts" || fail "
If that is intended, accept it with benches/micro/instructions.sh --record.
Recorded with $recorded_with, counted with $(compiler)."
}

readonly mode=${1---check}
if [[ $mode != --check && $mode != --record ]]; then
    printf 'usage: %s [--check | --record] [PROGRAM]\n' "$0" >&2
    exit 2
fi
command -v valgrind >/dev/null || fail "valgrind is not installed"
if [[ $mode == --check ]]; then
    recorded_with=$(sed -n 's/^# \(.* rustc .*\)/\1/p' "$RECORD")
    host=$(compiler)
    [[ ${host%% *} == "${recorded_with%% *}" ]] ||
        fail "recorded on ${recorded_with%% *}, this is ${host%% *}"
fi
program=${2:-$(build)}
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
count >"$scratch/counts"
if [[ $mode == --check ]]; then check; else record; fi
