# Prints the facts about a machine as lines of KEY=VALUE, and changes nothing. facts.rs reads them.
# $ports lists the ports to look at, such as tcp/2377. $program, $config and $data_dir are the defaults.
set +e
echo "machine=$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
echo "hostname=$(uname -n)"
echo "system=$(uname -s)"
echo "kernel=$(uname -r)"
echo "processor=$(uname -m)"
for path in /sys/class/net/*; do
    [ -d "$path" ] && echo "interface=${path##*/}"
done

pid=0
flags=
if [ -d /run/systemd/system ]; then
    property() { systemctl show --property "$1" --value rswarm.service; }
    echo "unit=$(property LoadState)"
    pid=$(property MainPID)
    started=$(property ExecStart | sed -n 's/^{ path=\([^;]*\) ;.*/\1/p')
    program=${started:-$program}
    flags=$(property ExecStart | sed -n 's/.* argv\[\]=\([^;]*\) ;.*/\1/p')
fi
echo "program=$program"
echo "pid=$pid"
command -v sha256sum > /dev/null || echo "missing=sha256sum"
[ -f "$program" ] && echo "checksum=$(sha256sum < "$program" | cut -c 1-64)"
[ "/proc/$pid/exe" -ef "$program" ] && echo "runs_program=yes"

client=$program
[ -x "$client" ] || client=$(command -v rswarm)
echo "client=$client"
flag() { printf '%s\n' "$flags" | sed -n "s/.* --$1[ =]\([^ ]*\).*/\1/p"; }
file=$(flag config)
level=$(flag feature-level)
[ -n "$level" ] || level=$(sed -n -E "s/^[[:space:]]*[\"']?feature-level[\"']?[[:space:]]*=[[:space:]]*([0-9]+).*/\1/p" "${file:-$config}" 2> /dev/null)
echo "level=$level"
if folder=$(timeout 30 "$client" --host unix:///run/rswarm/rswarm.sock info --format '{{.DockerRootDir}}' 2> /dev/null); then
    echo "answers=yes"
else
    # A stopped daemon cannot tell its folder. Look where it would: in the unit's flags, and then in its file.
    folder=$(flag data-dir)
    setting="^[[:space:]]*[\"']?data-dir[\"']?[[:space:]]*=[[:space:]]*(\"([^\"]*)\"|'([^']*)').*"
    [ -n "$folder" ] || folder=$(sed -n -E "s/$setting/\2\3/p" "${file:-$config}" 2> /dev/null)
fi
data_dir=${folder:-$data_dir}
if [ -e "$data_dir/node.json" ]; then
    echo "node=$(tr -d '\n' < "$data_dir/node.json")"
elif command -v docker > /dev/null; then
    echo "docker=$(timeout 30 docker --host unix:///var/run/docker.sock info --format '{{.Swarm.LocalNodeState}}' 2> /dev/null)"
fi

for port in $ports; do
    # A socket without a peer has the remote port 0.
    socket="^ *[0-9]*: [0-9A-F]*:$(printf %04X "${port#*/}") [0-9A-F]*:0000 "
    grep -qs "$socket" "/proc/net/${port%/*}" "/proc/net/${port%/*}6" && echo "used=${port#*/}/${port%/*}"
done
# This line is the last one, so that the time is still right when it arrives.
echo "time=$(date +%s)"
