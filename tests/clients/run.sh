#!/usr/bin/env bash
# Tests real client libraries against the server: run.sh RINGCACHED
#
# Each program in this directory drives one client. shared.* makes all of them write and read the
# same keys through three nodes, and page/ runs the code of docs/clients.md while a node fails.
#
# A missing tool or client is a failure. The Debian packages in PACKAGES must be installed; clients
# from PyPI and npm are installed into a temporary directory, which is removed afterwards.
set -uo pipefail

# Make the path absolute before changing directory.
SERVER=$(realpath -e -- "$1") || exit
readonly SERVER
cd "$(dirname "$0")"

readonly PACKAGES=(
    memcached haproxy python3 python3-venv nodejs npm
    # For building pylibmc, where PyPI has no wheel.
    gcc python3-dev libmemcached-dev zlib1g-dev
    ruby ruby-dalli ruby-activesupport
    php-cli php-memcached php-illuminate-cache php-illuminate-config php-illuminate-container
    default-jdk-headless libspymemcached-java libspring-context-java
    golang-go golang-github-bradfitz-gomemcache-dev
)

# missing PROBLEM [LOG]: reports a tool or client that is not available, and exits.
missing() {
    printf 'FAILED: %s\n' "$1"
    [[ -z ${2-} ]] || tail -n 20 "$2"
    printf 'These tests need PyPI, npm and: apt-get install %s\n' "${PACKAGES[*]}"
    exit 1
} >&2

for program in memcached haproxy python3 node npm ruby php javac java go dpkg-query; do
    command -v "$program" >/dev/null || missing "$program is not installed"
done

work=$(mktemp -d)
servers=()
clean_up() {
    kill "${servers[@]}" 2>/dev/null
    wait 2>/dev/null
    rm -rf "$work"
}
trap clean_up EXIT

# start NAME FLAGS...: starts a server; its port is in the file NAME.port.
start() {
    local name=$1
    shift
    "$SERVER" -p 0 --ready-file "$work/$name.json" "$@" 2>"$work/$name.log" &
    servers+=($!)
    for _ in {1..1200}; do
        [[ -s $work/$name.json ]] && break
        kill -0 "${servers[-1]}" 2>/dev/null || break
        sleep 0.05
    done
    if [[ ! -s $work/$name.json ]]; then
        printf '%s did not start:\n' "$name"
        cat "$work/$name.log"
        exit 1
    fi
    # Extract the port from the client address.
    sed -E 's/.*"client":"[^"]*:([0-9]+)".*/\1/' "$work/$name.json" >"$work/$name.port"
}

printf 'user:secret\n' >"$work/users"
start open
start guarded -Y "$work/users"
PORT=$(cat "$work/open.port")
GUARDED_PORT=$(cat "$work/guarded.port")
export PORT GUARDED_PORT
export PYTHONPATH=$PWD NODE_PATH=$work/npm/node_modules PYTHONDONTWRITEBYTECODE=1

rows=()
failed=0

# row CLIENT VERSION RESULT
row() {
    rows+=("$(printf '%-18s %-10s %s' "$1" "$2" "$3")")
}

# The command that runs the shared-keys test, by client name.
declare -A shared_commands=()
clients=()

# check CLIENT VERSION COMMAND...: runs one program.
check() {
    local name=$1 version=$2 output
    shift 2
    if output=$(timeout 60 "$@" 2>&1); then
        row "$name" "$version" "passed: $output"
    else
        row "$name" "$version" "FAILED"
        printf '%s\n%s\n' "$name:" "$output"
        failed=1
    fi
}

# pip_install PACKAGE
pip_install() {
    timeout 120 "$work/venv/bin/python" -m pip install -q --disable-pip-version-check "$1" \
        >"$work/$1.log" 2>&1 || missing "pip could not install $1 within 120 s" "$work/$1.log"
}

python_clients() {
    local python=$work/venv/bin/python name version
    python3 -m venv "$work/venv" >"$work/venv.log" 2>&1 ||
        missing "python3 could not create a virtual environment" "$work/venv.log"
    for name in pymemcache python-memcached pylibmc aiomcache emcache; do
        pip_install "$name"
        version=$("$python" -c \
            'import importlib.metadata as m, sys; print(m.version(sys.argv[1]))' "$name")
        check "$name" "$version" "$python" "${name//-/_}_client.py"
        clients+=("$name")
        shared_commands[$name]="$python shared.py"
    done
    # The README's example, with its last line turned into an assertion.
    sed -n '/^```python$/,/^```$/{/^```/d;p}' ../../README.md |
        sed -E "s/11211/$PORT/; s/^(.*)  # (b'.*')$/assert \1 == \2; print('its example')/" >"$work/readme.py"
    grep -q '^assert' "$work/readme.py" || missing "the README has no Python example with a result"
    check README - "$python" "$work/readme.py"
}

node_clients() {
    local name version
    mkdir -p "$work/npm"
    for name in memjs memcached memcache-plus; do
        timeout 120 npm install --prefix "$work/npm" --loglevel error --no-audit --no-fund "$name" \
            </dev/null >"$work/$name.log" 2>&1 ||
            missing "npm could not install $name within 120 s" "$work/$name.log"
        version=$(node -p 'require(process.argv[1] + "/package.json").version' \
            "$work/npm/node_modules/$name")
        check "$name" "$version" node "$name.js"
        clients+=("$name")
        shared_commands[$name]="node shared.js"
    done
}

# peer NAME: prints the peer address of a node.
peer() {
    sed -E 's/.*"peer":"([^"]*)".*/\1/' "$work/$1.json"
}

# run_shared CLIENT write|read SERVERS [WRITER...]: appends the client's counts to $work/shared.
run_shared() {
    local name=$1 output
    shift
    # The command has two words, so it must not be quoted.
    # shellcheck disable=SC2086
    if ! output=$(timeout 60 ${shared_commands[$name]} "$name" "$@" 2>&1 >>"$work/shared"); then
        row "$name" "-" "FAILED: shared keys, $*"
        printf '%s\n' "$output"
        failed=1
    fi
}

# expect_found WHAT all|some: checks how many of the other clients' keys each client found. On
# independent servers it is only some, because the clients hash keys differently.
expect_found() {
    local found keys good
    read -r found keys < <(awk '$1 != $2 { f += $3; k += $4 } END { print f + 0, k + 0 }' "$work/shared")
    : >"$work/shared"
    case $2 in
        all) good=$((keys > 0 && found == keys)) ;;
        some) good=$((found > 0 && 2 * found < keys)) ;;
    esac
    if ((good)); then
        row "shared keys" "-" "passed: $1, $found of $keys found"
    else
        row "shared keys" "-" "FAILED: $1, $found of $keys found"
        failed=1
    fi
}

# write_and_read WHAT all|some SERVERS: every client writes and reads with the full server list,
# using its own key distribution.
write_and_read() {
    local name
    for name in "${multi_server[@]}"; do run_shared "$name" write "$3"; done
    for name in "${multi_server[@]}"; do run_shared "$name" read "$3" "${multi_server[@]}"; done
    expect_found "$1" "$2"
}

shared_keys() {
    local name at=0 nodes=() list caches=() multi_server=()
    start one --peer-listen 127.0.0.1:0
    start two --peer-listen 127.0.0.1:0 --join "$(peer one)"
    start three --peer-listen 127.0.0.1:0 --join "$(peer one)"
    for name in one two three; do nodes+=("127.0.0.1:$(cat "$work/$name.port")"); done
    list=$(IFS=,; printf '%s' "${nodes[*]}")
    : >"$work/shared"

    for name in "${clients[@]}"; do run_shared "$name" write "${nodes[at++ % 3]}"; done
    for name in "${clients[@]}"; do run_shared "$name" read "${nodes[at++ % 3]}" "${clients[@]}"; done
    expect_found "each client uses a single node" all

    # aiomcache only supports a single server.
    for name in "${clients[@]}"; do [[ $name == aiomcache ]] || multi_server+=("$name"); done
    for name in "${multi_server[@]}"; do run_shared "$name" read "$list" "${clients[@]}"; done
    expect_found "written through one node, read with each client's own hashing" all
    exec 3<>"/dev/tcp/${nodes[0]/://}"
    printf 'flush_all\r\nquit\r\n' >&3
    cat <&3 >/dev/null
    exec 3<&-
    write_and_read "written and read with each client's own hashing" all "$list"

    for name in four five six; do
        MEMCACHED_PORT_FILENAME=$work/$name.ports \
            memcached -l 127.0.0.1 -U 0 -p -1 $( ((EUID == 0)) && printf -- '-u root') &
        servers+=($!)
        for _ in {1..1200}; do
            [[ -s $work/$name.ports ]] && break
            sleep 0.05
        done
        caches+=("127.0.0.1:$(sed -n 's/TCP INET: //p' "$work/$name.ports")")
    done
    write_and_read "the same on three memcached servers" some "$(IFS=,; printf '%s' "${caches[*]}")"
}

# page SIGNAL: runs the code of docs/clients.md while one of three nodes gets this signal.
page() {
    local name version result
    start "$1-one" --peer-listen 127.0.0.1:0
    start "$1-two" --peer-listen 127.0.0.1:0 --join "$(peer "$1-one")"
    start "$1-three" --peer-listen 127.0.0.1:0 --join "$(peer "$1-one")"
    # Otherwise bash prints a message when the node is killed.
    disown "${servers[-1]}"
    PATH=$work/venv/bin:$PATH python3 page/run.py "$work/page-$1" "$1" "$work/$1"-{one,two,three}.json \
        >"$work/page" || failed=1
    while IFS=$'\t' read -r name version result; do row "$name" "$version" "$result"; done <"$work/page"
    # A stopped process would ignore the signal that ends the others.
    kill -KILL "${servers[-1]}" 2>/dev/null
}

python_clients
node_clients
shared_keys
pip_install django
page KILL
page STOP

printf '\n%-18s %-10s %s\n' client version result
printf '%s\n' "${rows[@]}"
exit "$failed"
