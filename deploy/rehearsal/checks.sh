# Helpers and assertions for the rehearsal, the end-to-end test of the Ansible playbooks.

checks=0

# Prints a line for the next part of the rehearsal.
step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }

# Writes a hosts file: inventory FILE MASTER... -- COMPUTE...
inventory() {
    mkdir -p "$(dirname "$1")"
    {
        echo '[master]'
        for name in "${@:2}"; do
            # A host that the rehearsal did not create gets this machine's address, where no SSH server runs.
            if [ "$name" = -- ]; then echo '[compute]'; else echo "$name ansible_host=${address[$name]:-10.12.0.1}"; fi
        done
        echo '[all:vars]'
        echo "ansible_user=root ansible_ssh_private_key_file=$hosts/key ansible_python_interpreter=/usr/bin/python3" |
            tr ' ' '\n'
        echo 'starling_users=["student"]'
        echo "starling_binary=$node"
    } >"$1"
}

# Runs a playbook with its arguments, by default on the inventory in $hosts/handout. Its output goes to a file.
run_playbook() {
    local arguments=("$@")
    [[ " $* " = *" -i "* ]] || arguments+=(-i "$hosts/handout/hosts")
    (cd "$playbooks" && exec ansible-playbook "${arguments[@]}") >"$hosts/playbook.log" 2>&1
}

# The playbook must succeed.
play() {
    run_playbook "$@" || fail "$* failed: $(cat "$hosts/playbook.log")"
    checks=$((checks + 1))
}

# The playbook must succeed without a change.
unchanged() {
    play "$@"
    ! grep -E 'changed=[1-9]|^changed:' "$hosts/playbook.log" || fail "$* changed something: $(cat "$hosts/playbook.log")"
}

# The playbook must fail with a message that contains $1, and leave the nodes alone.
refused() {
    local before
    before=$(nodes)
    ! run_playbook "${@:2}" || fail "${*:2} succeeded: $(cat "$hosts/playbook.log")"
    tr -s '\n ' ' ' <"$hosts/playbook.log" | grep -qF "$1" || fail "${*:2} does not say \"$1\": $(cat "$hosts/playbook.log")"
    [ "$(nodes)" = "$before" ] || fail "${*:2} touched the nodes, which were $before, and are $(nodes)"
    checks=$((checks + 1))
}

# remove.yml must leave no file and no process.
removes() {
    local name left
    play remove.yml
    for name in alpha beta gamma; do
        left=$(on "$name" find /etc /usr/bin /usr/lib /usr/local /var/lib /var/log /srv -xdev -name '*starling*')
        left+=$(on "$name" pgrep --list-full --exact node || true)
        [ -z "$left" ] || fail "$name still has $left"
    done
}

# Prints the pids of all services and the installed binaries, to detect changes.
nodes() {
    for name in alpha beta gamma; do
        on "$name" sh -c 'systemctl show -P MainPID starling-scheduler starling-worker; ls -i /usr/lib/starling' 2>&1 || true
    done
}

# The host $1 must be the leader, with $2 workers.
leads() {
    local status
    status=$(on "$1" starling status)
    [[ $status = "$1 leads"* ]] || fail "$1 does not lead: $status"
    [ "$(grep -c ' worker ' <<<"$status")" = "$2" ] || fail "there are not $2 workers: $status"
    checks=$((checks + 1))
}

# Runs the SQL query $2 as a user on the host $1.
ask() {
    on "$1" runuser -u student -- env HOME=/home/student starling sql "$2" --table posts=/srv/starling/posts.csv --output csv
}

# Succeeds if a connected client's job has a task assigned to a worker.
runs_a_job() { on alpha starling jobs | grep -Eq 'client here( +[0-9]+){3} +[1-9]'; }

# A user on the host $1 must get the expected answer about the posts.
answers() {
    local answer
    answer=$(ask "$1" 'SELECT count(*), sum(answer."Score") FROM posts question JOIN posts answer
        ON question."AcceptedAnswerId" = answer."Id"' | tail -n 1)
    [ "$answer" = 10000,40000 ] || fail "on $1 the answer is $answer"
    checks=$((checks + 1))
}

# Writes 10,000 questions, each with an answer that came 6 hours later.
write_posts() {
    awk 'BEGIN {
        print "Id,PostTypeId,AcceptedAnswerId,ParentId,CreationDate,Score,Body,OwnerUserId,Tags"
        for (id = 1; id <= 20000; id += 2) {
            day = sprintf("2020-%02d-%02d", id % 12 + 1, id % 28 + 1)
            printf "%d,1,%d,,%sT01:00:00.000,%d,why?,%d,<rust>\n", id, id + 1, day, id % 10, id % 7 + 1
            printf "%d,2,,%d,%sT07:00:00.000,%d,because,%d,\n", id + 1, id, day, (id + 1) % 10, id % 5 + 1
        }
    }'
}

# Creates a variant of the binary, called $1: for another architecture, an older release, a newer and incompatible
# release, or just a rebuild.
variant() {
    python3 - "$node" "$hosts/$1" "$1" "$("$node" --version)" <<'PYTHON'
import pathlib, re, sys

source, target, kind, release = sys.argv[1:]
release = release.split()[-1].encode()
program = bytearray(pathlib.Path(source).read_bytes())
match kind:
    case "foreign":
        program[18] = 0x15  # PowerPC
    case "older":
        program = program.replace(release, re.sub(rb"\d", b"0", release))
    case "newer":
        signed = b"starling admission, listener"
        assert signed in program, "the proofs of the admission have changed"
        program = program.replace(release, b"9" + release[1:]).replace(signed, signed.upper())
    case "rebuilt":
        program += b"rebuilt"
path = pathlib.Path(target)
path.write_bytes(program)
path.chmod(0o755)
PYTHON
}
