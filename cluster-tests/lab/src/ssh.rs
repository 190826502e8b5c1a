//! Makes hosts of a lab look like fresh servers, for `node add`: with Debian's sshd and sudo, and without rswarm.
//!
//! A script stands in for systemd, which cannot run in the lab. `cargo xtask vm systemd` tests the real one.

use anyhow::{Context as _, Result};

use super::command::tool;
use super::{Host, shown, until};

/// Password that sudo wants from the user `admin`. The user `ops` needs none, and `guest` may not use sudo.
pub const PASSWORD: &str = "it's a $ecret; really";
/// The hosts' `systemctl` restarts the daemon with these additional flags, if the file exists.
pub const FLAGS_FILE: &str = "/run/lab/flags";

/// Script that gives a host its own /etc and /usr/local/bin on its disk $1, with users that the key $2 logs in.
const SET_UP: &str = r#"
disk=$1; key=$2; password=$3; systemctl=$4
mkdir -p "$disk/bin" /run/sshd /run/systemd/system /run/lab/home
cp -a /etc "$disk/own-etc"
mount -n --bind "$disk/own-etc" /etc
mount -n --bind "$disk/bin" /usr/local/bin
rm -rf /etc/systemd/system/rswarm*
printf '%s' "$systemctl" > /usr/local/bin/systemctl
ln -s "$disk/daemon.log" /run/lab/daemon.log
printf '#!/bin/sh\necho "Welcome; you have no mail"\nexec /bin/sh "$@"\n' > /usr/local/bin/noisy
printf '#!/bin/sh\ntail -n 8 /run/lab/daemon.log\n' > /usr/local/bin/journalctl
chmod 755 /usr/local/bin /usr/local/bin/*
sed -i '/^\(root\|admin\|ops\|guest\|sshd\):/d' /etc/passwd /etc/shadow
echo 'sshd:x:61000:65534::/run/sshd:/usr/sbin/nologin' >> /etc/passwd
hash=$(printf '%s\n' "$password" | openssl passwd -6 -stdin)
for user in root:0 admin:61001 ops:61002 guest:61003; do
    echo "${user%:*}:x:${user#*:}:${user#*:}::/run/lab/home:/usr/local/bin/noisy" >> /etc/passwd
    echo "${user%:*}:$hash:::::::" >> /etc/shadow
done
printf 'Defaults !lecture\nadmin ALL=(ALL) ALL\nops ALL=(ALL) NOPASSWD: ALL\n' > /etc/sudoers
echo "* $(cat "$key.pub")" > /etc/ssh/ssh_known_hosts
printf 'IdentityFile %s\nBatchMode yes\n' "$key" > /etc/ssh/ssh_config
cp "$key.pub" /etc/ssh/allowed
echo 'Authorized users only' > /etc/ssh/banner
printf 'Port 22\nPort 2222\nHostKey %s\nAuthorizedKeysFile /etc/ssh/allowed\nBanner /etc/ssh/banner\nStrictModes no\n' \
    "$key" > /etc/ssh/sshd_config
"#;

const SYSTEMCTL: &str = r#"#!/bin/sh
start=$(sed -n 's/^ExecStart=//p' /etc/systemd/system/rswarm.service 2> /dev/null)
pid=$(cat /run/lab/pid 2> /dev/null)
[ -e "/proc/$pid/exe" ] || pid=0
case "$*" in
*LoadState*) if [ -n "$start" ]; then echo loaded; else echo not-found; fi ;;
*MainPID*) echo $pid ;;
*ExecStart*) [ -z "$start" ] || echo "{ path=${start%% *} ; argv[]=$start ; }" ;;
restart* | stop*)
    [ $pid = 0 ] || kill $pid
    while [ -e "/proc/$pid/exe" ]; do sleep 0.05; done
    [ "$1" = restart ] || exit 0
    setsid $start $(cat /run/lab/flags 2> /dev/null) < /dev/null >> /run/lab/daemon.log 2>&1 &
    echo $! > /run/lab/pid
    until ${start%% *} info > /dev/null 2>&1; do
        [ -e "/proc/$!/exe" ] || exit 1
        sleep 0.05
    done
    ;;
esac
"#;

/// Returns the path of sshd.
///
/// # Errors
/// Returns an error if it is not unpacked.
pub fn sshd() -> Result<String> {
    super::files::unpacked("sshd/usr/sbin/sshd")
}

/// Starts sshd on the ports 22 and 2222 of these hosts. Root on each of them can log in to all others.
///
/// # Errors
/// Returns an error if a host cannot be set up.
pub fn serve(hosts: &[&Host]) -> Result<()> {
    let disk = |host: &Host| host.data_dir().parent().map(shown).context("the host has no disk");
    let key = disk(hosts.first().context("no hosts")?)? + "/key";
    tool(&["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", &key])?;
    for host in hosts {
        host.exec(&["sh", "-ec", SET_UP, "sh", &disk(host)?, &key, PASSWORD, SYSTEMCTL])?.text()?;
        host.spawn("sshd", &[&sshd()?, "-D", "-e"])?;
    }
    for host in hosts {
        let listens = || host.exec(&["ss", "-Hltn", "sport = 22"]).is_ok_and(|output| !output.stdout.is_empty());
        until(&format!("{}: sshd listens", host.name()), std::time::Duration::from_secs(30), listens)?;
    }
    Ok(())
}
