"""Runs typical commands and API calls on an engine, and prints the answers in a form that can be compared with another engine.

DOCKER_HOST must lead to an engine that is in no swarm and has a busybox image. The argument is the host's address. Each line of
the output contains the path of a field, a tab and its value as JSON. Values that always differ between two machines, such as
ids, times and addresses, are replaced with the name of their kind.
"""

import json
import os
import re
import socket
import subprocess
import sys
import time

import docker

ADDRESS = sys.argv[1]
PATIENCE = 60
KINDS = [
    (r"\b" + re.escape(socket.gethostname()) + r"\b", "HOST"),
    (r"/var/lib/rswarm(/docker)?", "DATA"),
    (r"(?<=HOSTNAME=)[0-9a-z]{12}\b", "ID"),
    (r"SWMTKN-1-\w+-\w+", "TOKEN"),
    (r"\b[0-9a-f]{64}\b|\b[0-9a-z]{25}\b|\b(?=[a-z]*\d)[0-9a-z]{12}\b", "ID"),
    (r"(?!0001)\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?( ?Z| ?[+-]\d\d:?\d\d)?( UTC)?", "TIME"),
    (r"\b(?!0\.0\.0\.0|127\.0\.0\.1|10\.77)\d{1,3}(\.\d{1,3}){3}\b", "ADDRESS"),
    (r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b", "MAC"),
]
"""Fields with numbers that depend on the machine or the time."""
NUMBERS = {"PID", "Pid", "Index", "Size", "SizeRootFs", "VirtualSize", "SharedSize", "Created"}
"""Fields that identify the elements of a list whose order does not matter."""
NAMES = ["Name", "Names", "Destination", "Target", "TargetPort", "PrivatePort", "ContainerPort"]
SERVICE = """
    docker service create --detach --no-resolve-image --name web --replicas 1 --label a=b --container-label c=d
    --network name=back,alias=site --secret source=password,target=pw,uid=1,gid=2,mode=0400 --config source=settings,target=/settings
    --env A=b --mount type=volume,source=data,target=/kept,volume-label=e=f --mount type=tmpfs,target=/scratch,tmpfs-size=1m
    --mount type=bind,source=/etc,target=/host,readonly --publish 8080:80 --publish mode=host,target=81,published=8081,protocol=udp
    --limit-cpu .5 --limit-memory 64m --limit-pids 50 --reserve-cpu .1 --reserve-memory 8m --restart-condition on-failure
    --restart-delay 2s --restart-max-attempts 5 --restart-window 60s --update-delay 1s --update-parallelism 2 --update-order start-first
    --update-failure-action rollback --update-monitor 1s --update-max-failure-ratio .2 --rollback-parallelism 0 --rollback-order
    stop-first --health-cmd true --health-interval 4s --health-retries 2 --hostname {{.Service.Name}}-{{.Task.Slot}} --user 1000
    --group 1001 --workdir /tmp --stop-grace-period 1s --stop-signal INT --log-driver json-file --log-opt max-size=1m --constraint
    node.role==manager --placement-pref spread=node.labels.zone --replicas-max-per-node 1 --dns 10.77.0.2 --dns-search example.com
    --dns-option ndots:1 --host other:10.77.0.3 --init --read-only --cap-add NET_ADMIN --cap-drop CHOWN --ulimit nofile=100:200
    --sysctl net.ipv4.ip_unprivileged_port_start=0 IMAGE sleep 1000
"""
BOX = """
    docker run --detach --name box --hostname here --label a=b --env A=b --user 1000:1001 --workdir /tmp --publish 8082:82
    --publish 127.0.0.1:8083:83/udp --expose 90 --volume kept:/kept --volume /etc:/host:ro --volume /own --tmpfs /scratch:size=1m
    --mount type=volume,source=other,target=/other,volume-nocopy --memory 64m --memory-swap 128m --cpus .5 --cpu-shares 512 --pids-limit 50
    --restart on-failure:3 --health-cmd true --health-interval 4s --stop-signal INT --stop-timeout 1 --log-opt max-size=1m --dns 10.77.0.2
    --dns-search example.com --add-host other:10.77.0.3 --init --cap-add NET_ADMIN --cap-drop CHOWN --ulimit nofile=100:200 --sysctl
    net.ipv4.ip_unprivileged_port_start=0 --shm-size 1m --network near --network-alias site --entrypoint sleep IMAGE 1000
"""
LINES = [
    "docker swarm init --advertise-addr " + ADDRESS,
    "docker network create --driver overlay --attachable --label a=b back",
    "docker network create --label a=b near",
    "docker volume create --label a=b --opt type=tmpfs --opt device=tmpfs --opt o=size=1m,uid=1000 small",
    "echo hunter2 | docker secret create --label a=b password -",
    "echo colour=red | docker config create --label a=b settings -",
    SERVICE,
    BOX,
]
"""Commands that show objects. Templates avoid differences in the layout of tables."""
LOOKS = [
    "docker node ls --format '{{.Status}} {{.Availability}} {{.ManagerStatus}}'",
    "docker service ls --filter name=web --format '{{json .}}'",
    "docker service ps web --format '{{.Name}} {{.DesiredState}} {{.Error}} {{.Ports}}'",
    "docker service inspect --pretty web",
    "docker node inspect --format '{{json .Spec}}' $(docker node ls --quiet)",
    "docker ps --all --filter name=box --format '{{json .}}'",
    "docker network ls --format '{{.Name}} {{.Driver}} {{.Scope}}'",
    "docker network ls --filter dangling=true --format '{{.Name}}'",
    "docker volume ls --filter label --format '{{json .}}'",
    "docker secret ls --format '{{.Name}} {{.Driver}}'",
    "docker config ls --format '{{.Name}}'",
    "docker images --format '{{.Repository}} {{.Tag}} {{.Size}}'",
    "docker port box",
    "docker exec box id",
    "docker exec box sh -c 'echo out; echo err >&2; exit 3'",
    "docker exec --user 0 --workdir / --env X=y box sh -c 'pwd; echo $X $A'",
    "docker exec box no-such-program",
    # A health check may be running at this moment, so count only the container's own processes.
    "docker top box -o pid,args | grep -c 'sleep 1000'",
    "docker diff box",
    "docker run --rm IMAGE sh -c 'exit 7'",
    "docker run --rm --network none IMAGE ip -o address",
    "docker run --rm IMAGE cat /etc/hosts",
    "docker run --rm IMAGE env",
    "docker run --rm IMAGE mount | awk '{print $3, $5}' | sort",
    "docker stop box && docker inspect --format '{{json .State}}' box",
    "docker start box",
    "docker rename box case && docker rename case box",
    "docker update --memory 32m --memory-swap 64m box",
    "docker pause box && docker inspect --format '{{.State.Status}}' box; docker unpause box",
    "docker kill --signal KILL box && docker wait box",
]
"""Commands that must fail. Only the exit codes are compared, because the messages differ."""
MISTAKES = [
    "docker service create --detach --no-resolve-image --name web IMAGE",
    "docker service create --detach --no-resolve-image --name other --network none-such IMAGE",
    "docker service create --detach --no-resolve-image --name other --secret none-such IMAGE",
    "docker service create --detach --no-resolve-image --name other --publish 8080:80 IMAGE",
    "docker service create --detach --no-resolve-image --name 'a b' IMAGE",
    "docker service create --detach --no-resolve-image --name other --limit-memory 1k IMAGE",
    "docker service create --detach --no-resolve-image --name other --mount type=bind,source=x,target=/x IMAGE",
    "docker service create --detach --no-resolve-image --name other --mode global --replicas 2 IMAGE",
    "docker service scale none-such=2",
    "docker service inspect none-such",
    "docker service logs none-such",
    "docker service rm none-such",
    "docker service rollback --detach web",
    "docker node update --role worker $(docker node ls --quiet)",
    "docker node rm $(docker node ls --quiet)",
    "docker node inspect none-such",
    "docker secret rm password",
    "docker config rm settings",
    "docker secret inspect none-such",
    "docker network rm back",
    "docker network rm near",
    "docker network create near",
    "docker network rm none-such",
    "docker network rm bridge",
    "docker volume rm kept",
    "docker volume rm none-such",
    "docker run --name box IMAGE",
    "docker run --rm IMAGE no-such-program",
    "docker run --rm IMAGE /etc",
    "docker run --rm --user nobody-here IMAGE true",
    "docker run --rm --network none-such IMAGE true",
    "docker run --rm --publish 8080:80 IMAGE true",
    "docker run --rm --memory 1m IMAGE true",
    "docker rm none-such",
    "docker start none-such",
    "docker stop none-such",
    "docker kill box",
    "docker exec box true",
    "docker logs none-such",
    "docker cp box:/none-such -",
    "docker cp none-such:/etc -",
    "docker image rm none-such",
    "docker image inspect none-such",
    "docker tag none-such other",
    "docker swarm init",
    "docker swarm join --token SWMTKN-1-x 127.0.0.1:1",
    "docker swarm leave",
]
"""API calls that are refused or have no effect. Only the status codes are compared."""
CALLS = [
    ("POST", "/containers/create?name=box", {"Image": "busybox:1.35"}),
    ("POST", "/containers/create", {}),
    ("POST", "/containers/create", {"Image": "none-such"}),
    ("POST", "/containers/create", {"Image": "busybox:1.35", "HostConfig": {"Memory": 1}}),
    ("POST", "/containers/create", {"Image": "busybox:1.35", "HostConfig": {"Binds": ["x:y"]}}),
    ("POST", "/containers/create", {"Image": "busybox:1.35", "HostConfig": {"RestartPolicy": {"Name": "sometimes"}}}),
    ("POST", "/containers/create", {"Image": "busybox:1.35", "HostConfig": {"NetworkMode": "host", "PortBindings": {"x": []}}}),
    ("POST", "/containers/none-such/start", None),
    ("POST", "/containers/box/start", None),
    ("POST", "/containers/box/pause", None),
    ("POST", "/containers/box/unpause", None),
    ("POST", "/containers/box/unpause", None),
    ("POST", "/containers/box/rename?name=", None),
    ("POST", "/containers/box/rename?name=a%20b", None),
    ("POST", "/containers/box/kill?signal=NONE", None),
    ("POST", "/containers/box/exec", {"Cmd": []}),
    ("POST", "/exec/none-such/start", {}),
    ("GET", "/containers/json?filters=x", None),
    ("GET", "/containers/json?limit=x", None),
    ("GET", "/containers/box/logs", None),
    ("GET", "/containers/box/archive?path=/none-such", None),
    ("DELETE", "/containers/box", None),
    ("DELETE", "/containers/none-such", None),
    ("GET", "/images/none-such/json", None),
    ("DELETE", "/images/none-such", None),
    ("POST", "/images/none-such/tag?repo=x", None),
    ("POST", "/images/busybox:1.35/tag?repo=A", None),
    ("DELETE", "/images/busybox:1.35", None),
    ("GET", "/networks/none-such", None),
    ("POST", "/networks/create", {"Name": "near", "CheckDuplicate": True}),
    ("POST", "/networks/create", {"Name": "back", "Driver": "overlay", "CheckDuplicate": True}),
    ("POST", "/networks/create", {"Name": "x", "Driver": "none-such"}),
    ("POST", "/networks/create", {"Name": "x", "IPAM": {"Config": [{"Subnet": "x"}]}}),
    ("POST", "/networks/create", {"Name": "host"}),
    ("POST", "/networks/near/connect", {"Container": "none-such"}),
    ("POST", "/networks/near/connect", {"Container": "box"}),
    ("POST", "/networks/near/disconnect", {"Container": "none-such"}),
    ("DELETE", "/networks/near", None),
    ("DELETE", "/networks/back", None),
    ("DELETE", "/networks/host", None),
    ("POST", "/volumes/create", {"Name": "a b"}),
    ("POST", "/volumes/create", {"Name": "x", "Driver": "none-such"}),
    ("GET", "/volumes/none-such", None),
    ("DELETE", "/volumes/kept", None),
    ("DELETE", "/volumes/none-such", None),
    ("POST", "/services/create", {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "busybox:1.35"}}}),
    ("POST", "/services/create", {"Name": "x", "TaskTemplate": {"ContainerSpec": {}}}),
    ("POST", "/services/create", {"Name": "a b", "TaskTemplate": {"ContainerSpec": {"Image": "busybox:1.35"}}}),
    ("POST", "/services/create", {"Name": "x", "TaskTemplate": {"ContainerSpec": {"Image": "busybox:1.35"}, "Networks": [{"Target": "x"}]}}),
    ("POST", "/services/create", {"Name": "x", "TaskTemplate": {"ContainerSpec": {"Image": "busybox:1.35"}},
                                  "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}}),
    ("POST", "/services/web/update", {}),
    ("POST", "/services/web/update?version=1", {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "busybox:1.35"}}}),
    ("POST", "/services/none-such/update?version=1", {}),
    ("DELETE", "/services/none-such", None),
    ("GET", "/services/none-such/logs?stdout=1", None),
    ("GET", "/services?filters={\"none\":[\"x\"]}", None),
    ("GET", "/tasks?filters={\"none\":[\"x\"]}", None),
    ("GET", "/tasks/none-such", None),
    ("GET", "/nodes/none-such", None),
    ("DELETE", "/nodes/none-such", None),
    ("POST", "/nodes/none-such/update?version=1", {}),
    ("POST", "/secrets/create", {"Name": "password", "Data": "eA=="}),
    ("POST", "/secrets/create", {"Name": "x", "Data": ""}),
    ("POST", "/secrets/create", {"Name": "x", "Data": "?"}),
    ("DELETE", "/secrets/password", None),
    ("DELETE", "/secrets/none-such", None),
    ("POST", "/configs/create", {"Name": "settings", "Data": "eA=="}),
    ("DELETE", "/configs/settings", None),
    ("GET", "/configs/none-such", None),
    ("POST", "/swarm/init", {}),
    ("POST", "/swarm/join", {"RemoteAddrs": ["127.0.0.1:1"], "JoinToken": "x"}),
    ("POST", "/swarm/leave", None),
    ("POST", "/swarm/update?version=1", {}),
    ("POST", "/swarm/unlock", {"UnlockKey": "x"}),
    ("GET", "/events?filters=x", None),
    ("GET", "/events?since=x", None),
    ("GET", "/none-such", None),
]
"""API calls whose complete answers are compared."""
READS = [
    "/version", "/info", "/swarm", "/nodes", "/services", "/services?status=1", "/services/web?insertDefaults=1", "/tasks", "/networks",
    "/networks/back?verbose=1", "/networks/near", "/networks/bridge", "/networks/host", "/networks/none", "/networks/ingress", "/volumes",
    "/volumes/kept", "/volumes/small", "/secrets", "/configs", "/containers/json?all=1&size=1", "/containers/box/json",
    "/containers/box/top", "/images/json", "/images/busybox:1.35/json",
    "/images/busybox:1.35/history",
]


def plain(text):
    for pattern, kind in KINDS:
        text = re.sub(pattern, kind, text)
    return text


def name_of(row):
    """Returns the name of a list element, or an empty text if it has none."""
    found = [row[key] for key in NAMES if row.get(key)] if isinstance(row, dict) else []
    return plain(str(found[0] if not isinstance(found[0], list) else found[0][0])) if found else ""


def tell(place, value):
    """Prints all fields of a value. Leaves out empty ones, which have the same meaning as missing ones."""
    if isinstance(value, dict):
        for key, inner in value.items():
            if key not in NUMBERS:
                tell(f"{place}/{plain(key)}", inner)
    elif isinstance(value, list) and any(isinstance(inner, (dict, list)) for inner in value):
        for number, inner in enumerate(value):
            tell(f"{place}/{name_of(inner) or number}", inner)
    elif value not in (None, "", [], 0, False):
        # A short id may have no digit, and then looks like a word.
        is_id = place.endswith("/ID") and re.fullmatch("[0-9a-z]{12}", str(value))
        print(place, '"ID"' if is_id else plain(json.dumps(value)), sep="\t")


def line(text, has_same_words=True):
    done = subprocess.run(["sh", "-c", " ".join(text.split()).replace("IMAGE", IMAGE)], capture_output=True, text=True, timeout=PATIENCE)
    place = "$ " + " ".join(text.split())[:100]
    for key, said in (("out", done.stdout), ("err", done.stderr)) if has_same_words else ():
        parsed = [json.loads(row) if row.startswith("{") else row for row in said.splitlines()]
        tell(f"{place}/{key}", parsed)
    tell(f"{place}/code", done.returncode)


def until(holds):
    end = time.monotonic() + PATIENCE
    while not holds():
        if time.monotonic() > end:
            raise AssertionError("it does not run")
        time.sleep(0.1)


def events(since):
    for event in client.events(since=since, until=time.time(), decode=True):
        tell(f"events/{event['Type']}/{event['Action'].split(':')[0]}", sorted(event["Actor"].get("Attributes") or {}))


def is_running(client):
    tasks = client.api.tasks({"service": "web"})
    return client.containers.get("box").attrs["State"]["Health"]["Status"] == "healthy" and tasks[0]["Status"]["State"] == "running"


client = docker.from_env(version="1.41")
os.environ["DOCKER_API_VERSION"] = "1.41"
# Use the image's id, because Docker queries a registry for names.
IMAGE = client.images.get("busybox:1.35").id
begin = time.time()
for one in LINES:
    line(one)
until(lambda: is_running(client))
for path in READS:
    answer = client.api._get(client.api.base_url + "/v1.41" + path)
    told = answer.json()
    if isinstance(told, list):
        told = {name_of(row) or name_of(row.get("Spec")) or str(number): row for number, row in enumerate(told)}
    tell(path, told)
# Read the events now, because Docker keeps only the last 256.
events(begin)
begin = time.time()
for number, (method, path, body) in enumerate(CALLS):
    answer = client.api.request(method, client.api.base_url + "/v1.41" + path, json=body, timeout=PATIENCE)
    tell(f"{method} {path} {json.dumps(body) if body else number}", answer.status_code)
for one in LOOKS:
    line(one)
for one in MISTAKES:
    line(one, has_same_words=False)
events(begin)
