# shellcheck shell=bash
# shellcheck disable=SC2024,SC2094 # The redirects need no root, and `secret` is a command as well as a file.
# The packages of docs/install.md, the systemd sections of docs/deploy.md and
# docs/proxy.md, and the rotation of the secret in docs/operations.md.

readonly LOCAL=127.0.0.1:11211 CONFIG=/etc/ringcached/ringcached.toml

diagnose() {
    journalctl --no-pager --lines 80 --unit 'ringcached*' --unit 'cache-*'
}

# Makes the guest 10.0.0.1, and starts cache-2 and cache-3 at 10.0.0.2 and 10.0.0.3, each in a network
# namespace of its own and with the config file that the guest's node has.
start_other_machines() {
    local n
    ip link add lan type bridge
    ip addr add 10.0.0.1/24 dev lan
    ip link set lan up
    for n in 2 3; do
        ip netns add "cache-$n"
        ip link add "cache-$n" master lan up type veth peer name eth0 netns "cache-$n"
        ip -n "cache-$n" addr add "10.0.0.$n/24" dev eth0
        ip -n "cache-$n" link set eth0 up
        ip -n "cache-$n" link set lo up
        sed -E "/^warm-file/d; /^listen/s/10.0.0.1/10.0.0.$n/" "$CONFIG" >"/run/cache-$n.toml"
        systemd-run --quiet --unit "cache-$n" --uid ringcached --property "NetworkNamespacePath=/run/netns/cache-$n" \
            ringcached --config "/run/cache-$n.toml" --node-id "cache-$n"
    done
}

main_pid() {
    systemctl show --value --property MainPID "${1-ringcached}"
}

crash_and_recover() {
    local crashed
    crashed=$(main_pid)
    kill -KILL "$crashed"
    eventually has_replaced "$crashed"
    eventually ringcached status
}

# has_replaced PID [UNIT]
has_replaced() {
    [[ $(main_pid "${2-ringcached}") != "$1" ]] && systemctl is-active "${2-ringcached}"
}

# upgrade_proxy COMMAND...: the command has to replace the proxy's process, and leave a connection open.
upgrade_proxy() {
    local old connection reply
    old=$(main_pid ringcached-proxy)
    exec {connection}<>"/dev/tcp/${LOCAL/://}"
    "$@" &>/tmp/upgrade.log || fail "$(</tmp/upgrade.log)"
    eventually has_replaced "$old" ringcached-proxy
    eventually test ! -e "/proc/$old"
    printf 'mn\r\n' >&"$connection"
    read -r -t 10 reply <&"$connection"
    [[ $reply == MN* ]] || fail "the connection has not survived the upgrade"
    exec {connection}>&-
    [[ /proc/$(main_pid ringcached-proxy)/exe -ef /usr/bin/ringcached ]] || fail "the proxy runs the old program"
}

# A connection that the crashed process has not accepted has to be served by the next one.
crash_proxy() {
    local old connection reply
    old=$(main_pid ringcached-proxy)
    kill -STOP "$old"
    eventually grep -q stopped "/proc/$old/status"
    exec {connection}<>"/dev/tcp/${LOCAL/://}"
    kill -KILL "$old"
    printf 'mn\r\n' >&"$connection"
    read -r -t 10 reply <&"$connection"
    [[ $reply == MN* ]] || fail "the waiting connection has not been served"
    exec {connection}>&-
    eventually has_replaced "$old" ringcached-proxy
}

# All three nodes read the same file.
rotate_secret() {
    local step n
    for step in 1 2 3; do
        sudo ringcached secret rotate
        for n in 1 2 3; do eventually has_finished_step "10.0.0.$n" "$step"; done
    done
}

# has_finished_step ADDRESS STEP: whether that node knows that all nodes have taken the step.
has_finished_step() {
    local status
    status=$(ringcached status --server "$1:12211" --secret-file /etc/ringcached/secret) || return
    if (($2 < 3)); then [[ $status == *"step $2 of 3 of the secret rotation is done"* ]]; else [[ $status != *rotation* ]]; fi
}

scenario "the tarball installs, and its unit runs"
cp target/package/{*.deb,*.tar.gz,SHA256SUMS} .
sha256sum --check --ignore-missing SHA256SUMS
tar -xzf ringcached-0.1.0-*-linux.tar.gz && sudo install ringcached-0.1.0-*-linux/ringcached /usr/bin/
pushd ringcached-0.1.0-*-linux >/dev/null || exit
sudo useradd --system ringcached
sudo install -m 644 ringcached.service /etc/systemd/system/
sudo install -D -m 644 ringcached.toml /etc/ringcached/ringcached.toml
popd >/dev/null || exit
sudo systemctl enable --now ringcached
keys fill "$LOCAL"
systemctl disable --quiet --now ringcached
rm -r /usr/bin/ringcached /etc/systemd/system/ringcached.service /etc/ringcached /var/lib/ringcached
userdel ringcached

scenario "the package installs, and a reload and a restart keep the items"
sudo apt install ./ringcached_0.1.0_*.deb &>/tmp/apt.log || fail "$(</tmp/apt.log)"
sudo systemctl enable --now ringcached
keys fill "$LOCAL"
sudo systemctl reload ringcached
sudo systemctl restart ringcached
keys check "$LOCAL"

scenario "three machines form a cluster"
(umask 077; ringcached secret new > secret)
sudo install -m 640 -g ringcached secret /etc/ringcached/secret
# The proxy is about to take 127.0.0.1:11211.
sed -i -E 's/^#([a-z])/\1/; /^listen/s/0.0.0.0/10.0.0.1/' "$CONFIG"
start_other_machines
sudo systemctl restart --no-block ringcached
eventually keys fill 10.0.0.{1,2,3}:11211
eventually ringcached status

scenario "the secret is rotated, and the old one is refused"
under_load "$(echo 10.0.0.{1,2,3}:11211)" rotate_secret
if ringcached status --server 10.0.0.2:12211 --secret-file secret 2>/dev/null; then fail "the old token works"; fi
keys fill 10.0.0.1:11211

scenario "the proxy is off until it is enabled, and then hides a restart"
if systemctl --quiet is-enabled ringcached-proxy; then fail "the package has enabled the proxy"; fi
echo 'OPTIONS="--server 10.0.0.1,10.0.0.2,10.0.0.3"' | sudo tee /etc/default/ringcached-proxy
sudo systemctl enable --now ringcached-proxy
under_load "$LOCAL" sudo systemctl restart ringcached

scenario "a reload and a new package upgrade the proxy without closing a connection"
under_load "$LOCAL" upgrade_proxy sudo systemctl reload ringcached-proxy
under_load "$LOCAL" upgrade_proxy sudo apt install --reinstall ./ringcached_0.1.0_*.deb
keys fill "$LOCAL"

scenario "an upgraded proxy gets the time to stop"
systemctl restart ringcached-proxy
journalctl --sync
if journalctl --unit ringcached-proxy | grep SIGKILL; then fail "systemd has killed the proxy"; fi

scenario "a crash of the proxy refuses no connection, however often it happens"
for _ in {1..10}; do crash_proxy; done
keys check "$LOCAL"

scenario "a pending removal survives a crash and a restart of the proxy"
ringcached set outdated old --server "$LOCAL"
nodes=("$(main_pid)" "$(main_pid cache-2)" "$(main_pid cache-3)")
kill -STOP "${nodes[@]}"
if ringcached delete outdated --server "$LOCAL" 2>/dev/null; then fail "the delete has succeeded"; fi
crash_proxy
systemctl restart ringcached-proxy
[[ -s /var/lib/ringcached-proxy/state ]] || fail "the removal is not in the state file"
kill -CONT "${nodes[@]}"
eventually test ! -e /var/lib/ringcached-proxy/state
eventually ringcached status
if ringcached get outdated --server 10.0.0.1:11211 &>/dev/null; then fail "the old value is still there"; fi

scenario "the proxy hides a crash, and systemd starts the node again"
under_load "$LOCAL" crash_and_recover

scenario "a drained node stays stopped, and purging the package removes its files"
under_load "$LOCAL" ringcached drain --wait
eventually test ! -e "/proc/$(main_pid)"
[[ $(systemctl is-active ringcached) == inactive ]] || fail "systemd has restarted the drained node"
systemctl stop ringcached-proxy.socket ringcached-proxy cache-2 cache-3
ip link delete lan
dpkg --purge ringcached >/dev/null
[[ ! -e /etc/ringcached && ! -e /etc/default/ringcached-proxy && ! -e /var/lib/ringcached && ! -e /var/lib/ringcached-proxy ]] || fail "the package has left files behind"
