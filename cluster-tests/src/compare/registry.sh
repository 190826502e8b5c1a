# Uploads the images of a comparison. `images` creates all of them, and `push NAME:TAG VERSION [VOLUME]` moves one tag.
sum() { echo "sha256:$(sha256sum < "$1" | cut -c-64)"; }
describe() { printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' "$2" "$(sum "$1")" "$(stat -c %s "$1")"; }
upload() {
  place=$(curl -fsS -X POST -o /dev/null -w '%header{location}' "http://$REGISTRY/v2/$1/blobs/uploads/")
  curl -fsS -T "$2" "$place&digest=$(sum "$2")"
}
push() {
  printf '{"os":"linux","architecture":"%s","rootfs":{"type":"layers","diff_ids":["%s"]},
    "config":{"Cmd":["/bin/serve"],"Env":["VERSION=%s"],"StopSignal":"SIGKILL","Volumes":{%s}}}' \
    "$(dpkg --print-architecture)" "$(sum layer)" "$2" "${3:+\"$3\":{\}}" > config
  upload "${1%:*}" config
  kind=application/vnd.oci.image.manifest.v1+json
  curl -fsS -X PUT -H "Content-Type: $kind" "http://$REGISTRY/v2/${1%:*}/manifests/${1#*:}" -d "{\"schemaVersion\":2,
    \"mediaType\":\"$kind\",\"config\":$(describe config config.v1+json),\"layers\":[$(describe layer layer.v1.tar)]}"
}
images() {
  mkdir -p files/bin files/own
  cp "$BUSYBOX" files/bin/busybox
  for name in sh hostname httpd touch; do ln -s busybox "files/bin/$name"; done
  cat > files/bin/serve <<'END'
#!/bin/sh
echo started
echo "$NAME $VERSION $(hostname)" > /about
exec /bin/httpd -f -h /
END
  chmod +x files/bin/serve
  tar -C files -cf layer .
  upload web layer
  upload postgres layer
  for version in 1 2; do
    push "web:$version" "$version"
    push "postgres:$version" "$version" /var/lib/postgresql/data
  done
  push postgres:moved 3 /var/lib/postgresql
}
