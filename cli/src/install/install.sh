# Installs $staged as $program, with its systemd units. A running daemon goes on with the old program.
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
units=/etc/systemd/system
write_unit() {
    printf '%s\n%s' "$heading" "$2" > "$1.new"
    sync "$1.new"
    mv -f "$1.new" "$1"
}
if [ "$has_unit" = no ] || [ "$(head -n 1 $units/rswarm.service 2> /dev/null)" = "$heading" ]; then
    # A link means that the administrator has masked the unit.
    [ -L $units/rswarm-ports.service ] || write_unit $units/rswarm-ports.service "$ports_unit"
    [ -L $units/rswarm-shutdown.service ] || write_unit $units/rswarm-shutdown.service "$shutdown_unit"
    write_unit $units/rswarm.service "$unit"
fi
# As with the packages, members of this group may use the daemon's sockets.
if command -v groupadd > /dev/null && ! getent group rswarm > /dev/null; then
    groupadd --system rswarm
fi
systemctl daemon-reload
[ "$enables" = no ] || systemctl --quiet enable rswarm.service
