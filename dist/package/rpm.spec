# Filled in by `cargo xtask package`.
Name: rswarm
Version: @VERSION@
Release: 1
Summary: @SUMMARY@
License: Apache-2.0
Recommends: ca-certificates
%define __os_install_post %{nil}
%define _build_id_links none

%description
@DESCRIPTION@

%install
cp -a @STAGE@/. %{buildroot}/

%files
@FILES@

%pre
@PREINST@
%post
# Members of this group may use the daemon's sockets.
getent group rswarm > /dev/null || groupadd --system rswarm || :
if [ "$1" -eq 1 ]; then
    # The presets of Fedora and RHEL would leave the service disabled.
    systemctl --quiet enable rswarm.service || :
    action=start
else
    # Containers keep running while the daemon restarts.
    action=try-restart
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    systemctl $action rswarm.service || echo "rswarm: the daemon has not started; see: journalctl --unit rswarm" >&2
fi

%preun
if [ "$1" -eq 0 ]; then
    . /usr/share/rswarm/end.sh
    systemctl --quiet disable rswarm.service || :
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi
