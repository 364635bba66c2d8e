# Functions that create the test hosts and run commands on them. The caller is the Ansible control node, at 10.12.0.1.

declare -A address=([alpha]=10.12.0.10 [beta]=10.12.0.11 [gamma]=10.12.0.12)
declare -A init=()

# Creates the network and the hosts in the directory $1, with cgroups in $2.
make_hosts() {
    local name
    mount -t tmpfs tmpfs "$1"
    ssh-keygen -q -t ed25519 -N '' -f "$1/key"
    ip link set lo up
    ip link add switch type bridge
    ip addr add 10.12.0.1/24 dev switch
    ip link set switch up
    for name in alpha beta gamma; do make_host "$name" "$1/$name" "$2/$name"; done
    for name in alpha beta gamma; do
        eventually 30 "no SSH server on $name" bash -c "</dev/tcp/${address[$name]}/22" 2>/dev/null
    done
    # The other two hosts accept no inbound connections except SSH.
    for name in beta gamma; do
        on "$name" nft -f - <<'RULES'
table inet firewall {
    chain input {
        type filter hook input priority 0
        iif eth0 tcp dport != 22 tcp flags & (syn | ack) == syn drop
        iif eth0 meta l4proto udp drop
    }
}
RULES
    done
}

# Starts the host $1 in the directory $2, with the cgroup $3.
make_host() {
    local starter
    mkdir "$2" "$3"
    (
        echo "$BASHPID" >"$3/cgroup.procs"
        exec unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child ./host "$1" "$2"
    ) >"$2/log" 2>&1 &
    starter=$!
    eventually 10 "$1 does not start" pgrep -P "$starter" >/dev/null
    init[$1]=$(pgrep -P "$starter")
    ip link add "to-$1" type veth peer name eth0 netns "${init[$1]}"
    ip link set "to-$1" master switch up
    nsenter -t "${init[$1]}" -n ip addr add "${address[$1]}/24" dev eth0
    nsenter -t "${init[$1]}" -n ip link set lo up
    nsenter -t "${init[$1]}" -n ip link set eth0 up
    nsenter -t "${init[$1]}" -n ip route add default via 10.12.0.1
}

# Runs a command on the host $1.
on() { nsenter -t "${init[$1]}" -a env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root "${@:2}"; }

# Repeats a command for up to $1 seconds until it succeeds, and otherwise fails with $2.
eventually() {
    local end=$((SECONDS + $1))
    until "${@:3}"; do
        ((SECONDS < end)) || fail "$2"
        sleep 0.2
    done
}

fail() {
    echo "FAILED: $*" >&2
    tail -n 20 "$hosts"/*/log
    exit 1
}
