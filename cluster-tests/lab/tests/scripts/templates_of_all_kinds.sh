#!/bin/bash
# Popular templates for `--format`.
rswarm run -d --name tk-box -p 127.0.0.1:18312:80 -l com.x.y=1 -l plain=two -v /tmp:/t -e K=V --restart on-failure:3 \
  busybox:1.35 sleep 1000 >/dev/null
rswarm service create -d --no-resolve-image --name tk-service --replicas 0 busybox:1.35 >/dev/null
show() {
  rswarm inspect --format "$1" "${2:-tk-box}" || echo "code $?"
}
show '{{range $p, $conf := .NetworkSettings.Ports}}{{$p}}->{{(index $conf 0).HostPort}} {{end}}'
show '{{(index (index .NetworkSettings.Ports "80/tcp") 0).HostIp}}'
show '{{index .Config.Labels "com.x.y"}} {{.Config.Labels.plain}}, {{index .Config.Labels "none"}}.'
show '{{range $i, $e := .Config.Env}}{{if $i}},{{end}}{{$e}}{{end}}'
show '{{with $x := .HostConfig.RestartPolicy}}{{$x.Name}}:{{$x.MaximumRetryCount}}{{end}}'
show '{{- range .Mounts -}} {{.Source}}:{{.Destination}} {{- end -}}'
show '{{if and .State.Running (not .State.Paused)}}up{{else}}down{{end}}'
show '{{len .Config.Env}} {{gt (len .Config.Env) 1}} {{printf "%.12s" .Id | len}} {{slice .Id 0 4 | len}}'
show '{{json .Mounts}}'
show '{{json .State.Health}} {{json .Config.Volumes}} {{json .HostConfig.RestartPolicy}}'
show '{{or .Config.User "root"}} {{printf "%q" .Config.Cmd}} {{join .Config.Cmd "_"}}'
show '{{json .Spec.TaskTemplate.ContainerSpec.Secrets}} {{json .Spec.TaskTemplate.ContainerSpec.Env}}' tk-service
show '{{.Config.Entrypoint}} {{.Config.WorkingDir}}|{{.Config.Cmd}} {{index .Config.Labels "none"}}|' busybox:1.35
show '{{.SizeRw}}' 2>&1 | grep -m 1 -v '^still waiting' | cut -d, -f1
rswarm inspect --size --format '{{ge .SizeRootFs .SizeRw}}' tk-box
rswarm service rm tk-service >/dev/null
rswarm rm -f tk-box >/dev/null
#> 80/tcp->18312 
#> 127.0.0.1
#> 1 two, .
#> K=V,PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
#> on-failure:3
#> /tmp:/t
#> up
#> 2 true 12 4
#> [{"Type":"bind","Source":"/tmp","Destination":"/t","Mode":"","RW":true,"Propagation":"rprivate"}]
#> null null {"Name":"on-failure","MaximumRetryCount":3}
#> root ["sleep" "1000"] sleep_1000
#> null null
#> [] |[sh] |
#> error: invalid --format "{{.SizeRw}}": unknown field ".SizeRw"
#> true
