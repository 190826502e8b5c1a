#!/bin/bash
# Nightly backup: saves each volume with a label to its own archive, and restores one of them.
set -euo pipefail
rswarm volume create --label backup=yes --label tier=db bk-pg >/dev/null
rswarm volume create --label backup=yes bk-files >/dev/null
rswarm volume create bk-cache >/dev/null
rswarm run --rm -v bk-pg:/data busybox:1.35 sh -c 'echo rows > /data/table'
rswarm run --rm -v bk-files:/data busybox:1.35 sh -c 'mkdir /data/a; echo text > /data/a/b'
for volume in $(rswarm volume ls -q --filter label=backup=yes | sort); do
  rswarm run --rm -v "$volume:/data:ro" -v "$PWD:/backup" busybox:1.35 tar czf "/backup/$volume.tgz" -C /data .
  echo "$volume: $(tar tzf "$volume.tgz" | grep -cv '/$') file(s)"
done
rswarm run --rm -v bk-new:/data -v "$PWD:/backup:ro" busybox:1.35 tar xzf /backup/bk-pg.tgz -C /data
rswarm run --rm -v bk-new:/data busybox:1.35 cat /data/table
rswarm volume rm bk-pg bk-files bk-cache bk-new | wc -l
#> bk-files: 1 file(s)
#> bk-pg: 1 file(s)
#> rows
#> 4
