#!/bin/sh
# Creates images from containers and archives, and lists the changes in a container, with both clients.
set -e
export DOCKER_HOST=unix:///run/rswarm/docker.sock
making() {
  $1 run --name ib-box -v /data busybox:1.35 sh -c 'echo new > /made; mkdir /sub; ln /made /sub/again; rm /usr/bin/vi; ln -s made /link'
  $1 diff ib-box | sort
  $1 commit --author Ada --message 'a word' --change 'CMD ["cat", "/sub/again"]' --change 'ENV COLOUR=red' ib-box ib-made:1 | cut -c1-7
  $1 run --rm ib-made:1
  $1 image inspect --format '{{.Author}} {{.Config.Cmd}}' ib-made:1
  $1 run --rm ib-made:1 sh -c 'echo $COLOUR; ls /usr/bin/vi 2>&1; stat -c %h /made'
  $1 export ib-box | tar t | grep -E '^(made|sub/|sub/again|link|data/)$' | sort
  $1 create --name ib-only busybox:1.35 > /dev/null
  $1 export --output ib.tar ib-only
  tar tf ib.tar | grep -x usr/bin/vi
  gzip < ib.tar | $1 import --change 'CMD echo imported' --message 'a file' - ib-import | cut -c1-7
  $1 run --rm ib-import
  $1 rm ib-box ib-only > /dev/null
  $1 rmi ib-made:1 ib-import > /dev/null
}
making rswarm > ours
making docker > theirs
diff ours theirs
cat ours
rswarm run --name ib-box busybox:1.35 true
rswarm commit --change 'RUN make' ib-box 2>&1 || echo "code $?"
rswarm rm ib-box > /dev/null
#> A /data
#> A /link
#> A /made
#> A /sub
#> A /sub/again
#> C /usr
#> C /usr/bin
#> D /usr/bin/vi
#> sha256:
#> new
#> Ada [cat /sub/again]
#> red
#> ls: /usr/bin/vi: No such file or directory
#> 2
#> data/
#> link
#> made
#> sub/
#> sub/again
#> usr/bin/vi
#> sha256:
#> imported
#> error: invalid change "RUN make": run is not a valid change command: must be one of CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, ONBUILD, STOPSIGNAL, USER, VOLUME and WORKDIR
#> code 2
