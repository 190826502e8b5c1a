# Installs $staged as $program and $unit as its systemd unit, and starts the daemon again.
# After a power failure at any point, the machine has either the old or the new file.
umask 022
if [ "$staged" != "$program" ]; then
    sync "$staged"
    # A second attempt must not replace the last program that worked with one that did not.
    if [ -f "$program" ] && { [ "$keeps_previous" = yes ] || [ ! -e "$program.previous" ]; }; then
        ln -f "$program" "$program.previous"
    fi
    mv -f "$staged" "$program"
    sync "${program%/*}"
fi

# A unit from a package or from the administrator stays as it is.
file=/etc/systemd/system/rswarm.service
if [ "$has_unit" = no ] || [ "$(head -n 1 $file 2> /dev/null)" = "$heading" ]; then
    printf '%s\n%s' "$heading" "$unit" > $file.new
    sync $file.new
    mv -f $file.new $file
fi
# As with the packages, members of this group may use the daemon's sockets.
if command -v groupadd > /dev/null && ! getent group rswarm > /dev/null; then
    groupadd --system rswarm
fi
systemctl daemon-reload
[ "$enables" = no ] || systemctl --quiet enable rswarm.service
if ! systemctl restart rswarm.service; then
    journalctl --unit rswarm.service --lines 8 --output cat --no-pager
    exit 1
fi
