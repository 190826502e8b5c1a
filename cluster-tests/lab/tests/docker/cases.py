"""Checks with Docker's SDK for Python that the API behaves as clients of Docker expect.

DOCKER_HOST must lead to an engine that is in a swarm and has the busybox image named by CASES_IMAGE. Each case also succeeds
with Docker. The first failure ends the run.
"""

import io
import os
import socket
import sys
import tarfile
import time
import urllib.request

import docker
import websocket

IMAGE = os.environ.get("CASES_IMAGE", "busybox:1.35")
PREFIX = "case-"


def archive(name, content, owner=0):
    """Returns a tar archive with one file."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        entry = tarfile.TarInfo(name)
        entry.size, entry.uid, entry.gid = len(content), owner, owner
        tar.addfile(entry, io.BytesIO(content))
    return out.getvalue()


def until(what, holds, patience=60):
    """Waits for a condition."""
    end = time.monotonic() + patience
    while not holds():
        if time.monotonic() > end:
            raise AssertionError(f"not within {patience} s: {what}")
        time.sleep(0.1)


def refused(error, call, *args, **kwargs):
    """Returns the error message of a call that must fail."""
    try:
        call(*args, **kwargs)
    except error as refusal:
        return refusal.explanation
    raise AssertionError(f"{call.__name__} is not refused")


def run_shows_output_and_tells_the_code(client):
    assert client.containers.run(IMAGE, "echo hello", remove=True) == b"hello\n"
    try:
        client.containers.run(IMAGE, "sh -c 'echo no >&2; exit 3'", remove=True)
    except docker.errors.ContainerError as error:
        assert (error.exit_status, error.stderr) == (3, b"no\n"), error
    else:
        raise AssertionError("a failure is none")


def files_go_into_a_container_before_it_starts(client):
    box = client.containers.create(IMAGE, "cat /data/note", name=PREFIX + "cp", volumes=["/data"])
    assert box.put_archive("/data", archive("note", b"copied\n"))
    assert box.get_archive("/etc/resolv.conf")[1]["size"] == 0, "it has none of its own yet"
    box.start()
    assert box.wait()["StatusCode"] == 0
    assert box.logs() == b"copied\n"
    pieces, about = box.get_archive("/data/note")
    assert about["size"] == 7 and b"copied" in b"".join(pieces)


def copied_files_get_the_owner_that_was_asked_for(client):
    """Compose copies secrets with `copyUIDGID`."""
    for turn, (user, expected) in enumerate([(None, b"1005:1005\n"), ("nobody:7", b"65534:7\n")]):
        box = client.containers.create(IMAGE, "stat -c %u:%g /note", name=f"{PREFIX}owner{turn}", user=user)
        url = client.api._url("/containers/{0}/archive", box.id)
        client.api._put(url, params={"path": "/", "copyUIDGID": "true"}, data=archive("note", b"", 1005)).raise_for_status()
        box.start()
        box.wait()
        assert box.logs() == expected, box.logs()


def exec_tells_streams_apart(client):
    box = client.containers.run(IMAGE, "sleep 1000", name=PREFIX + "exec", detach=True)
    code, (out, errors) = box.exec_run("sh -c 'echo out; echo err >&2; exit 4'", demux=True)
    assert (code, out, errors) == (4, b"out\n", b"err\n")
    # A terminal's output has no frames, so the SDK must not expect them.
    assert box.exec_run("echo hi", tty=True).output == b"hi\r\n"
    assert box.exec_run("no-such-program").exit_code in (126, 127)


def a_connection_is_raw_without_an_upgrade(client):
    """Ruby's client does not request an upgrade, but sends the input on the same connection."""
    box = client.containers.run(IMAGE, "cat", name=PREFIX + "raw", stdin_open=True, detach=True)
    made = client.api.exec_create(box.id, "cat", stdin=True)["Id"]
    for path, body in ((f"/containers/{box.id}/attach?stream=1&stdin=1&stdout=1", ""), (f"/exec/{made}/start", "{}")):
        line = socket.socket(socket.AF_UNIX)
        line.connect(os.environ["DOCKER_HOST"].removeprefix("unix://"))
        line.settimeout(30)
        head = f"POST {path} HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        line.sendall((head + body).encode())
        heard = line.makefile("rb")
        assert heard.readline().startswith(b"HTTP/1.1 200 ")
        while heard.readline() != b"\r\n":
            pass
        line.sendall(b"typed\n")
        assert heard.read(14) == b"\1\0\0\0\0\0\0\6typed\n"
    line.shutdown(socket.SHUT_WR)
    assert heard.read() == b"", "the command ends with its input"


def events_tell_of_commands(client):
    box = client.containers.run(IMAGE, "sleep 1000", name=PREFIX + "told", detach=True)
    box.exec_run(["echo", "hi"])
    box.exec_run(["sh", "-c", "exit 3"], detach=True)
    box.top()
    box.restart(timeout=0)
    told = lambda **options: [
        (event["Action"].strip(), event["Actor"]["Attributes"].get("exitCode"))
        for event in client.events(until=time.time(), decode=True, filters={"container": box.id}, **options)]
    until("both commands have ended", lambda: len([one for one in told() if one[0] == "exec_die"]) == 2)
    events = told(since=0)
    assert events[0] == ("create", None), events
    for one in ("exec_create: echo hi", None), ("exec_start: echo hi", None), ("exec_die", "0"), ("exec_start: sh -c exit 3", None), \
            ("exec_die", "3"), ("top", None), ("restart", None):
        assert one in events, (one, events)


def events_tell_of_detached_terminals(client):
    box = client.containers.run(IMAGE, "sh", name=PREFIX + "left", detach=True, tty=True, stdin_open=True)
    command = client.api.exec_create(box.id, "sh", stdin=True, tty=True)
    connections = [box.attach_socket(params={"stdin": 1, "stdout": 1, "stream": 1}), client.api.exec_start(command, tty=True, socket=True)]
    for connection in connections:
        connection._sock.sendall(b"\x10\x11")
    told = lambda: {event["Action"] for event in client.events(since=0, until=time.time(), decode=True, filters={"container": box.id})}
    until("both clients have detached", lambda: {"detach", "exec_detach"} <= told())


def only_a_missing_image_makes_clients_pull(client):
    for option in ({"pid_mode": "container:no-such"}, {"volumes_from": ["no-such"]}):
        try:
            client.containers.create(IMAGE, "true", **option)
            raise AssertionError(option)
        except docker.errors.APIError as error:
            assert error.status_code == 400, error
    refused(docker.errors.ImageNotFound, client.images.remove, "no-such-image")


def no_image_is_older_than_1970(client):
    image = client.containers.create(IMAGE, "true", name=PREFIX + "aged").commit()
    client.images.prune(filters={"until": "1000000h"})
    client.images.remove(image.id)


def a_container_finds_its_own_id(client):
    box = client.containers.run(IMAGE, "sleep 1000", name=PREFIX + "own", detach=True)
    mounts = box.exec_run("cat /proc/self/mountinfo").output.decode()
    assert len(box.id) == 64 and f"/docker/containers/{box.id}/hostname /etc/hostname " in mounts, mounts
    hostname = box.exec_run("hostname").output.decode().strip()
    for name in (box.id, box.short_id, hostname):
        assert client.containers.get(name).id == box.id, name


def monitoring_finds_counters(client):
    box = client.containers.run(IMAGE, "sh -c 'while :; do :; done'", name=PREFIX + "busy", nano_cpus=50_000_000, detach=True)
    until("it is throttled", lambda: box.stats(stream=False)["cpu_stats"]["throttling_data"]["throttled_time"] > 0)
    box.exec_run(["nc", "-w", "1", client.networks.get("bridge").attrs["IPAM"]["Config"][0]["Gateway"], "1"])
    stats = box.stats(stream=False)
    assert stats["cpu_stats"]["system_cpu_usage"] > stats["cpu_stats"]["cpu_usage"]["usage_in_usermode"] > 0, stats
    assert sum(one["tx_packets"] for one in stats["networks"].values()) > 0, stats
    assert stats["memory_stats"]["stats"]["pgfault"] > 0, stats


def a_container_is_as_it_was_asked_for(client):
    box = client.containers.create(
        IMAGE, "sleep 1000", name=PREFIX + "whole", environment={"A": "b"}, labels={"k": "v"}, mem_limit="64m", cpu_shares=512,
        ports={"80/tcp": ("127.0.0.1", 18080)}, tmpfs={"/run": "size=3M"}, pid_mode="host", shm_size="32m", restart_policy={"Name": "always"},
        volumes={"/tmp": {"bind": "/old"}}, mounts=[docker.types.Mount("/new", "/tmp", type="bind")],
        devices=["/dev/null:/dev/hole:rw"], security_opt=["apparmor=unconfined"], log_config={"type": "json-file", "config": {"max-size": "1m"}})
    config, host = box.attrs["Config"], box.attrs["HostConfig"]
    assert "A=b" in config["Env"] and config["Labels"]["k"] == "v" and config["Cmd"] == ["sleep", "1000"], config
    assert (host["Memory"], host["CpuShares"], host["ShmSize"], host["PidMode"]) == (64 << 20, 512, 32 << 20, "host"), host
    assert host["SecurityOpt"] == ["apparmor=unconfined"], host
    assert host["Tmpfs"] == {"/run": "size=3M"} and host["LogConfig"]["Config"] == {"max-size": "1m"}, host
    assert host["PortBindings"] == {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "18080"}]}, host
    assert (host["Binds"], [one["Target"] for one in host["Mounts"]]) == (["/tmp:/old:rw"], ["/new"]), host
    box.start()
    assert box.exec_run("sh -c 'df -k /dev/shm | tail -1'").output.split()[1] == b"32768"
    assert int(box.exec_run("sh -c 'echo /proc/[0-9]* | wc -w'").output) > 3, "the node's processes"
    box.update(cpu_shares=256)
    box.reload()
    assert box.attrs["HostConfig"]["CpuShares"] == 256
    assert "stop the container before" in refused(docker.errors.APIError, box.remove)
    box.kill()


def settings_come_back_as_they_were_written(client):
    """Ansible replaces a container whose settings differ from those that it sent."""
    mounts = [{"Type": "volume", "Source": PREFIX + "mounted", "Target": "/a"}, {"Type": "tmpfs", "Target": "/b"}]
    given = {
        "Binds": [PREFIX + "bound:/c"], "Mounts": mounts, "Tmpfs": {"/d": "rw,noexec,size=65536k"}, "CapAdd": ["sys_time"],
        "CapDrop": ["all"], "PublishAllPorts": True, "PortBindings": {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": ""}]},
        "SecurityOpt": ["no-new-privileges:true"], "CpuPeriod": 50_000, "CpuQuota": 25_000, "NanoCpus": 0, "CgroupParent": "",
        "NetworkMode": "bridge"}
    config = {"Image": IMAGE, "Cmd": ["sleep", "1000"], "ExposedPorts": {"80/tcp": {}, "81/tcp": {}}, "HostConfig": given}
    box = client.containers.get(client.api.create_container_from_config(config, PREFIX + "given")["Id"])
    box.update(cpu_quota=10_000)
    client.api.disconnect_container_from_network(box.id, "bridge")
    box.reload()
    assert {name: box.attrs["HostConfig"].get(name) for name in given} == {**given, "CpuQuota": 10_000}, box.attrs["HostConfig"]
    assert sorted(one["Destination"] for one in box.attrs["Mounts"]) == ["/a", "/b", "/c"], box.attrs["Mounts"]
    assert box.attrs["Config"]["Volumes"] is None, box.attrs["Config"]
    assert box.attrs["NetworkSettings"]["Networks"] == {}, box.attrs["NetworkSettings"]
    too_many = client.info()["NCPU"] + 1
    assert "CPUs" in refused(docker.errors.APIError, client.containers.create, IMAGE, nano_cpus=too_many * 10**9)
    client.containers.create(IMAGE, "true", name=PREFIX + "quota", cpu_quota=too_many * 100_000)


def volumes_and_ports_of_an_image_are_told(client):
    base = client.containers.create(IMAGE, "true", name=PREFIX + "plain")
    image = base.commit(changes=["VOLUME /kept", "EXPOSE 9000"])
    box = client.containers.run(image, "sh -c 'touch /kept/note; sleep 1000'", name=PREFIX + "kept", volumes=[PREFIX + "volume:/data"], detach=True)
    box.reload()
    points = {point["Destination"]: point for point in box.attrs["Mounts"]}
    told = {place: (point["Type"], point.get("Name", ""), point["Driver"], point["Mode"], point["RW"]) for place, point in points.items()}
    named = ("volume", PREFIX + "volume", "local", "z", True)
    own = points["/kept"]["Name"]
    assert len(own) == 64 and told == {"/data": named, "/kept": ("volume", own, "local", "", True)}, points
    assert client.volumes.get(own).attrs["Labels"] == {"com.docker.volume.anonymous": ""}
    until("its content is where it is told to be", lambda: os.path.exists(points["/kept"]["Source"] + "/note"))
    listed = client.api.containers(filters={"id": box.id})[0]
    assert listed["Mounts"] == box.attrs["Mounts"], listed
    assert listed["Ports"] == [{"PrivatePort": 9000, "Type": "tcp"}], listed
    box.remove(force=True, v=True)
    assert [volume.id for volume in client.volumes.list() if volume.id in (own, PREFIX + "volume")] == [PREFIX + "volume"]
    client.images.remove(image.id)


def networks_give_the_addresses_that_were_asked_for(client):
    pool = docker.types.IPAMPool(subnet="172.29.0.0/24", gateway="172.29.0.254")
    network = client.networks.create(PREFIX + "net", ipam=docker.types.IPAMConfig(pool_configs=[pool]))
    box = client.containers.create(IMAGE, "sleep 1000", name=PREFIX + "net")
    network.connect(box, ipv4_address="172.29.0.9", aliases=["db"])
    box.start()
    box.reload()
    place = box.attrs["NetworkSettings"]["Networks"][PREFIX + "net"]
    assert (place["IPAddress"], place["Aliases"], place["IPAMConfig"]) == ("172.29.0.9", ["db"], {"IPv4Address": "172.29.0.9"}), place
    assert place.pop("DNSNames", ["db"]).count("db") == 1, place
    listed = client.api.containers(filters={"id": box.id})[0]
    assert listed["NetworkSettings"]["Networks"][PREFIX + "net"] == place, listed
    assert b"172.29.0.9" in box.exec_run("nslookup db").output
    assert [one.id for one in client.networks.get(network.id).containers] == [box.id]
    network.disconnect(box)
    assert client.networks.get(network.id).containers == []


def a_network_is_refused_by_what_is_wrong(client):
    ipam = docker.types.IPAMConfig(pool_configs=[docker.types.IPAMPool(subnet="10.88.0.0/24")])
    first = client.networks.create(PREFIX + "first", driver="overlay", ipam=ipam)
    create = lambda name: refused(docker.errors.APIError, client.networks.create, name, driver="overlay", ipam=ipam)
    assert "overlaps" in create("net"), "its name stands in the words about another one"
    assert create(first.name) == f"network with name {first.name} already exists"


def the_gateway_of_a_network_is_the_node(client):
    """Programs in containers, such as Testcontainers, connect to published ports at the gateway."""
    serve = "sh -c 'mkdir /w; echo here > /w/index.html; httpd -f -p 8000 -h /w'"
    box = client.containers.run(IMAGE, serve, name=PREFIX + "gateway", ports={"8000/tcp": None}, detach=True)
    box.reload()
    gateway = client.networks.get("bridge").attrs["IPAM"]["Config"][0]["Gateway"]
    assert box.attrs["NetworkSettings"]["Networks"]["bridge"]["Gateway"] == gateway, box.attrs["NetworkSettings"]
    url = "http://%s:%s/" % (gateway, box.ports["8000/tcp"][0]["HostPort"])
    until("an answer", lambda: box.exec_run(["wget", "-qO-", url]).output == b"here\n")
    assert urllib.request.urlopen(url, timeout=5).read() == b"here\n"


def a_terminal_is_left_by_its_keys(client):
    box = client.containers.run(IMAGE, "cat", name=PREFIX + "tty", tty=True, stdin_open=True, detach=True)
    socket = box.attach_socket(params={"stdin": 1, "stdout": 1, "stream": 1, "detachKeys": "ctrl-x"})._sock
    socket.settimeout(30)
    socket.sendall(b"a\x18")
    while socket.recv(100):
        pass
    box.reload()
    assert box.status == "running"


def a_browser_attaches_by_a_websocket(client):
    box = client.containers.create(IMAGE, "sh -c 'read word; printf $word'", name=PREFIX + "ws", stdin_open=True)
    line = socket.socket(socket.AF_UNIX)
    line.connect(os.environ["DOCKER_HOST"].removeprefix("unix://"))
    line.settimeout(30)
    path = f"/containers/{box.id}/attach/ws?stream=1&stdin=1&stdout=1"
    attached = websocket.create_connection("ws://localhost" + path, socket=line)
    box.start()
    attached.send("hello\n")
    assert attached.recv() == b"hello", "without a frame of Docker's"
    assert box.wait()["StatusCode"] == 0
    assert box.logs() == b"hello", "without a line's end that nobody printed"


def a_container_is_heard_at_each_of_its_starts(client):
    """Like `docker start -a`, attaches to the container and waits for it before starting it, right after another start."""
    api = client.api
    for number, (command, words, code) in enumerate([("echo hi", b"hi\n", 0), ("sh -c 'exit 3'", b"", 3)]):
        box = client.containers.create(IMAGE, command, name=f"{PREFIX}again-{number}")
        for turn in range(12):
            if turn % 2:
                box.start()
            heard = api.attach(box.id, stream=True)
            end = api._post(api._url("/containers/{0}/wait", box.id), params={"condition": "next-exit"}, stream=True, timeout=30)
            box.start()
            said = b"".join(heard)
            assert said == words or turn % 2 and not said, f"start {turn} of {command}: {said}"
            assert end.json()["StatusCode"] == code


def links_lead_to_whoever_has_the_name(client):
    network = client.networks.create(PREFIX + "linked")
    place = client.api.create_endpoint_config(links={PREFIX + "db": "store"}, link_local_ips=["169.254.8.8"])
    config = client.api.create_networking_config({network.name: place})
    host = client.api.create_host_config(network_mode=network.name)
    made = client.api.create_container(IMAGE, "sleep 1000", name=PREFIX + "web", networking_config=config, host_config=host)
    web = client.containers.get(made["Id"])
    web.start()
    web.reload()
    place = web.attrs["NetworkSettings"]["Networks"][network.name]
    assert place["Links"] == [PREFIX + "db:store"] and place["IPAMConfig"]["LinkLocalIPs"] == ["169.254.8.8"], place
    assert b"169.254.8.8/16" in web.exec_run("ip -o address").output
    find = lambda: web.exec_run("nslookup store").exit_code
    assert find() != 0
    db = client.containers.run(IMAGE, "sleep 1000", name=PREFIX + "db", network=network.name, detach=True)
    until("the other is found once it is there", lambda: find() == 0)
    client.api.remove_container(f"{PREFIX}web/store", link=True)
    until("and not without the link", lambda: find() != 0)
    for one in (web, db):
        one.reload()
        assert one.status == "running", one.attrs["State"]


def images_have_parents_and_bad_archives_are_told(client):
    box = client.containers.run(IMAGE, "touch /made", name=PREFIX + "parent", detach=True)
    box.wait()
    image = box.commit(conf={"Cmd": ["ls", "/made"]})
    assert image.attrs["Parent"] == client.images.get(IMAGE).id, image.attrs
    assert client.containers.run(image, remove=True) == b"/made\n"
    # Compose and other clients in Go send `noprune` unless they are told otherwise.
    client.images.remove(image.id, noprune=True)
    try:
        client.images.load(b"no archive")
    except docker.errors.ImageLoadError:
        pass
    else:
        raise AssertionError("it is loaded")


def tasks_of_jobs_are_to_complete(client):
    """Slots of jobs start with 0, which is left out of the JSON. Docker's client needs this to show the progress."""
    task = docker.types.TaskTemplate(docker.types.ContainerSpec(IMAGE, ["true"]))
    mode = {"ReplicatedJob": {"MaxConcurrent": 3, "TotalCompletions": 3}}
    job = client.services.get(client.api.create_service(task, name=PREFIX + "job", mode=mode)["ID"])
    seen = lambda: sorted((t.get("Slot", 0), t["Status"]["State"], t["DesiredState"]) for t in job.tasks({"desired-state": "complete"}))
    until("it completes", lambda: seen() == [(slot, "complete", "complete") for slot in range(3)])
    assert job.tasks({"desired-state": "shutdown"}) == []
    job.remove()


def services_are_made_changed_and_told(client):
    secret = client.secrets.create(name=PREFIX + "pw", data=b"hunter2")
    reference = docker.types.SecretReference(secret.id, PREFIX + "pw")
    service = client.services.create(
        IMAGE, "sh -c 'cat /run/secrets/case-pw; echo; sleep 1000'", name=PREFIX + "web", labels={"a": "b"}, secrets=[reference],
        endpoint_spec=docker.types.EndpointSpec(ports={18081: 80}), mounts=[docker.types.Mount("/t", None, type="tmpfs")])
    spec = service.attrs["Spec"]["TaskTemplate"]["ContainerSpec"]
    assert spec["Secrets"] == [reference], spec
    running = lambda: [t for t in service.tasks({"desired-state": "running"}) if t["Status"]["State"] == "running"]
    until("one task runs", lambda: len(running()) == 1)
    task = running()[0]
    both = client.api.inspect_container(task["ID"])
    assert (both["Id"], both["NodeID"]) == (task["Status"]["ContainerStatus"]["ContainerID"], task["NodeID"]), both
    assert both["HostConfig"]["Mounts"] == [{"Type": "tmpfs", "Target": "/t"}], both["HostConfig"]
    until("its log is told", lambda: b"hunter2" in b"".join(service.logs(stdout=True)))
    assert service.scale(2)
    until("two tasks run", lambda: len(running()) == 2)
    old = service.version
    service.reload()
    words = refused(docker.errors.APIError, client.api.update_service, service.id, old, name=service.name, fetch_current_spec=True)
    assert words.endswith("update out of sequence"), words
    assert "secret" in refused(docker.errors.APIError, secret.remove)
    service.remove()
    refused(docker.errors.NotFound, client.services.get, service.id)
    until("the secret is free", lambda: remove(secret))


def a_task_names_its_container_before_it_is_healthy(client):
    check = docker.types.Healthcheck(test=["CMD", "false"], start_period=600 * 10**9)
    service = client.services.create(IMAGE, "sleep 1000", name=PREFIX + "slow", healthcheck=check, stop_grace_period=1)
    until("the task starts", lambda: [t["Status"]["State"] for t in service.tasks()] == ["starting"])
    assert service.tasks()[0]["Status"]["ContainerStatus"]["ContainerID"]
    service.remove()


def the_last_manager_stays(client):
    node = client.nodes.get(client.info()["Swarm"]["NodeID"])
    words = refused(docker.errors.APIError, node.update, {**node.attrs["Spec"], "Role": "worker"})
    assert "attempting to demote the last manager of the swarm" in words, words


def remove(thing):
    try:
        thing.remove()
    except docker.errors.APIError:
        return False
    return True


def what_is_not_there_is_not_found(client):
    for get in (client.containers.get, client.images.get, client.networks.get, client.volumes.get, client.services.get, client.nodes.get):
        refused(docker.errors.NotFound, get, "no-such-thing")
    # `docker inspect` asks for a volume with the name of a missing image.
    refused(docker.errors.NotFound, client.volumes.get, "no-such-image:1")


def events_are_told_from_then_to_now(client):
    since = time.time()
    volume = client.volumes.create(PREFIX + "volume")
    client.containers.run(IMAGE, "true", name=PREFIX + "event", labels={"told": "yes"})
    events = list(client.events(since=since, until=time.time() + 1, decode=True, filters={"label": ["told=yes"]}))
    actions = [event["Action"] for event in events if event["Type"] == "container"]
    assert [action for action in actions if action in ("create", "start", "die")] == ["create", "start", "die"], events
    volume.remove()


def a_removal_by_force_asks_nobody_to_stop(client):
    box = client.containers.run(IMAGE, "sleep 1000", name=PREFIX + "forced", detach=True)
    since = time.time()
    box.remove(force=True)
    events = client.events(since=since, until=time.time() + 1, decode=True, filters={"container": box.id, "type": "container"})
    actions = [event["Action"] for event in events]
    assert "stop" not in actions and actions[-2:] == ["die", "destroy"], actions


def a_service_without_a_name_is_given_one(client):
    service = client.services.create(IMAGE, "sleep 1000")
    try:
        assert service.name, service.attrs
    finally:
        service.remove()


def clean(client):
    """Removes everything that a run has created."""
    for kind in (client.containers.list(all=True, ignore_removed=True), client.services.list(), client.networks.list(), client.volumes.list()):
        for one in kind:
            # Leave out tasks, whose names contain a dot. They are removed with their service.
            if one.name.startswith(PREFIX) and "." not in one.name:
                one.remove(**({"force": True} if hasattr(one, "kill") else {}))


CASES = [
    run_shows_output_and_tells_the_code,
    files_go_into_a_container_before_it_starts,
    copied_files_get_the_owner_that_was_asked_for,
    exec_tells_streams_apart,
    a_connection_is_raw_without_an_upgrade,
    events_tell_of_commands,
    events_tell_of_detached_terminals,
    no_image_is_older_than_1970,
    only_a_missing_image_makes_clients_pull,
    a_container_finds_its_own_id,
    monitoring_finds_counters,
    a_container_is_as_it_was_asked_for,
    settings_come_back_as_they_were_written,
    volumes_and_ports_of_an_image_are_told,
    networks_give_the_addresses_that_were_asked_for,
    a_network_is_refused_by_what_is_wrong,
    the_gateway_of_a_network_is_the_node,
    a_terminal_is_left_by_its_keys,
    a_browser_attaches_by_a_websocket,
    a_container_is_heard_at_each_of_its_starts,
    links_lead_to_whoever_has_the_name,
    images_have_parents_and_bad_archives_are_told,
    tasks_of_jobs_are_to_complete,
    services_are_made_changed_and_told,
    a_task_names_its_container_before_it_is_healthy,
    the_last_manager_stays,
    what_is_not_there_is_not_found,
    events_are_told_from_then_to_now,
    a_removal_by_force_asks_nobody_to_stop,
    a_service_without_a_name_is_given_one,
]


def main():
    client = docker.from_env()
    wanted = sys.argv[1:]
    try:
        for case in CASES:
            if not wanted or case.__name__ in wanted:
                case(client)
                print("holds:", case.__name__, flush=True)
    finally:
        clean(client)


if __name__ == "__main__":
    main()
