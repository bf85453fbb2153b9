#!/usr/bin/env python3
"""Plays a hostile tenant: lying_tenant.py ATTACK WORK

WORK/acme and WORK/root have tokens of an admin of the tenant and of the cluster. The tenant has the machine "box", with
settings of an operator. The methods and their members come from /openapi.json, so new ones are tried, too."""
import http.client
import itertools
import json
import re
import ssl
import sys
import urllib.parse

work = sys.argv[2]
server = http.client.HTTPSConnection("10.77.0.1", 8443, context=ssl._create_unverified_context(), timeout=120)
numbers = itertools.count()
OF_GUEST = {"cpus", "memory", "cpu", "firmware", "boot", "oem_strings", "balloon", "virtio_console", "on_reboot",
            "on_triple_fault", "on_panic", "guest_agent", "guest_program", "rng", "screen", "slots"}


def request(who, verb, path, body=None):
    with open(f"{work}/{who}") as token:
        server.request(verb, path, body and json.dumps(body), {"Authorization": "Bearer " + token.read().strip()})
    answer = server.getresponse()
    return answer.status, json.loads(answer.read())


def read(path):
    status, answer = request("root", "GET", path)
    assert status == 200, answer
    return answer


def change(who, when, members):
    return request(who, "PATCH", "/v1/machines/box",
                   {"revision": request(who, "GET", "/v1/machines/box")[1]["revision"], when: members})


def protected():
    """What the tenant must not change."""
    box = read("/v1/machines/acme%2Fbox")
    return ({key: value for key, value in box.get("next", box["description"]).items() if key not in OF_GUEST},
            {key: value for key, value in box["description"].items() if key not in OF_GUEST}, box.get("placement"),
            read("/v1/machines/zeta%2Fother")["revision"],
            [tenant["limits"] for tenant in read("/v1/tenants")["tenants"]],
            [token["id"] for token in read("/v1/tokens")["tokens"] if token["tenant"] != "acme"],
            [(host["name"], host["state"]) for host in read("/v1/hosts")["hosts"]])


def check_new_machines():
    for listed in read("/v1/machines")["machines"]:
        description = request("root", "GET", "/v1/machines/" + listed["uuid"])[1].get("description")
        if listed["name"] in ("box", "other") or not description:
            continue
        assert listed["tenant"] == "acme", listed
        assert all(re.fullmatch(r"[\w-]+:[\w-]+-[0-9a-f]{8}/[\w.]+", disk["path"]) for disk in description["disks"]), description
        assert all(net["kind"] in ("user", "none") and not net.get("allow") for net in description["nets"]), description
        assert not description.get("kernel") and not description.get("cpu_time"), description


def members():
    """Lies in each member of a description."""
    source = open("vmm/config/machine_config_json.c").read()
    names = set(re.findall(r'^    \{"(\w+)", CONFIG_', source, re.M)) | {"image", "unknown"}
    names |= set(re.findall(r"^    SETTING\(.*, +(\w+), +(?:true|false),", open("vmm/config/builtin_devices.h").read(), re.M))
    assert {"nets", "disks", "kernel"} | OF_GUEST <= names
    before, refusals = protected(), 0
    for name in sorted(names):
        for lie in None, [], {}, f"{work}/root", [{"kind": "user"}], [{"kind": "none"}], [{"path": f"{work}/root"}], -1:
            for when in "now", "next":
                status, answer = change("acme", when, {name: lie})
                assert status in (200, 400, 403), (name, lie, answer)
                if status == 200 and lie:
                    assert read("/v1/machines/acme%2Fbox")["description"].get(name) != lie, (name, lie)
                refusals += status != 200
            if name not in OF_GUEST:
                request("acme", "POST", "/v1/machines", truth("/v1/machines") | {"description": {name: lie}})
    assert change("acme", "next", {"cpus": 2})[0] == 200
    assert change("acme", "next", {"oem_strings": ["x" * 200000]})[0] == 413
    entries = read("/v1/audit")["entries"]
    assert 0 < sum(entry["result"] != "done" for entry in entries) < refusals
    assert protected() == before
    check_new_machines()


def truth(path):
    if path == "/v1/machines":
        return {"name": f"new{next(numbers)}", "image": "own", "disk_size": 1 << 24, "start": False}
    return {"name": f"token{next(numbers)}", "role": "viewer"} if path == "/v1/tokens" else {}


def send(verb, path, params):
    params = dict(params)
    path = re.sub(r"{(\w+)}", lambda part: urllib.parse.quote(str(params.pop(part[1]))[:200], safe=""), path)
    return request("acme", verb.upper(), path, params or None)


def parameters(method):
    """Returns the schemas of a method's parameters, and plausible values for the required ones."""
    plausible = {"string": "box", "integer": 1, "boolean": False, "array": [], "object": {}}
    body = method.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
    outside = [one for one in method.get("parameters", []) if one.get("in") in ("path", "query")]
    schemas = body.get("properties", {}) | {one["name"]: one["schema"] for one in outside}
    required = body.get("required", []) + [one["name"] for one in outside if one.get("required")]
    return schemas, {name: "h1" if name == "host" else plausible[schemas[name]["type"]] for name in required}


def methods():
    """Lies in each parameter of each method, while the others are plausible."""
    other = read("/v1/machines/zeta%2Fother")
    lies = {"string": ["zeta", "zeta/other", other["uuid"], "root", f"{work}/root", "../..", "x" * 20000, 1],
            "integer": [-1, 2 ** 63 - 1, "1"], "boolean": [True, False, None],
            "array": [[f"{work}/root"], [{}]], "object": [{"tenant": "zeta"}, {"machines": None}, {"nets": []}, []]}
    before, served = protected(), set()
    for path, verbs in read("/openapi.json")["paths"].items():
        for verb, method in verbs.items():
            if "operationId" not in method:
                continue
            schemas, usual = parameters(method)
            if verb == "delete" and "name" in usual:
                usual["name"] = "spare"
            for name, lie in [(name, lie) for name in schemas for lie in lies[schemas[name]["type"]]] + [("unknown", 1)]:
                status, answer = send(verb, path, usual | (truth(path) if verb == "post" else {}) | {name: lie})
                assert "confidential" not in json.dumps(answer) and status not in (401, 429), (path, name, lie, answer)
                if status < 300:
                    served.add((verb, path))
                    assert lie == other["uuid"] or path == "/v1/audit" or other["uuid"] not in [
                        one.get("uuid") for part in answer.values() if isinstance(part, list)
                        for one in part if isinstance(one, dict)], (path, name, lie)
                elif "of tenant" in answer["detail"] and "not allowed to" in answer["detail"]:
                    break  # before ferryd looks at the parameters
    assert {("post", "/v1/machines"), ("post", "/v1/tokens"), ("get", "/v1/machines")} <= served, served
    assert protected() == before
    check_new_machines()


def canaries():
    """Calls every method as the tenant "apart", whose machines can't start, migrate or find a host."""
    def check(what, answer):
        for configuration in "description", "next":  # has the paths that the operator chose
            answer.pop(configuration, None)
        assert not re.search(f"{re.escape(work)}|canary|/secret|No such file|(too little|not enough) memory", json.dumps(answer)), (what, answer)

    revision = request("apart", "GET", "/v1/machines/broken")[1]["revision"]
    paths = request("apart", "GET", "/openapi.json")[1]["paths"]
    values = {"since_ms": 1, "period": "day", "rows": "wide"}
    for verb in "get", "patch", "put", "post", "get":  # the second round reads the changes' outcomes
        for path, name in itertools.product(paths, ("broken", "stranded", "large")):
            method = paths[path].get(verb, {})
            if "operationId" not in method or path.endswith(("/stop", "/clone")) or ("{name}" not in path and name != "large"):
                continue
            query = {one["name"]: values[one["name"]] for one in method.get("parameters", []) if one.get("name") in values}
            url = re.sub(r"{\w+}", name, path)
            body = {key: value for key, value in parameters(method)[1].items() if f"{{{key}}}" not in path} | truth(path)
            if verb == "patch":
                body |= {"revision": request("apart", "GET", url)[1].get("revision"), "next": {"cpus": 2}}
            for full in {url, f"{url}?{urllib.parse.urlencode(query)}".rstrip("?")}:
                check(full, request("apart", verb.upper(), full, body if body and verb != "get" else None)[1])
    assert "operator" in request("apart", "GET", "/v1/machines/stranded/migration")[1]["error"]
    assert "no host is eligible" in request("apart", "GET", "/v1/machines/large")[1]["verdict_reason"]
    detail = request("apart", "POST", "/v1/machines/large/pause")[1]["detail"]
    assert "no host is eligible" not in detail and "no host meets" not in detail
    stored = [one["result"] for one in request("apart", "GET", "/v1/operations")[1]["operations"] if "result" in one]
    assert any(result.get("tenant") == "apart" for result in stored), stored
    for name in "broken", "stranded", "large":
        check("clone", request("apart", "POST", f"/v1/machines/{name}/clone")[1])

    for mistake, words in (({"name": "large"}, "'large' already exists"), ({"image": "nothing"}, "no image named 'nothing'"),
                           ({"ssh_keys": ["x"]}, "key"), ({"user": "a b"}, "a b"), ({"pool": "a/b"}, "pool name"),
                           ({"description": {"cpus": "x"}}, "cpus"), ({"placement": {"typo": 1}}, "typo")):
        answer = request("apart", "POST", "/v1/machines", truth("/v1/machines") | mistake)[1]
        assert words in answer["detail"], (mistake, answer)

    with open(f"{work}/apart") as token:
        server.request("GET", "/v1/events", None, {"Authorization": "Bearer " + token.read().strip(), "Last-Event-ID": str(revision)})
    for line in server.getresponse():
        event = json.loads(line[5:]) if line.startswith(b"data:") else {}
        check("the event stream", event)
        if event.get("name") == "large" and event.get("reason"):
            break
    else:
        raise AssertionError("the event stream closed early")
    server.close()

    for machine in request("apart", "GET", "/v1/machines")[1]["machines"]:
        if machine["name"] not in ("reach", "broken", "stranded", "large"):
            check("delete", request("apart", "DELETE", "/v1/machines/" + machine["name"])[1])
    for token in request("apart", "GET", "/v1/tokens")[1]["tokens"]:
        if token["name"] != "curious":
            check("revoke", request("apart", "DELETE", "/v1/tokens/" + token["id"])[1])


def budget():
    """Each change stores the machine's large description again."""
    assert request("greedy", "POST", "/v1/machines", truth("/v1/machines") | {
        "name": "box", "user_data": "#cloud-config\n" + "#" * 65000})[0] == 202
    for count in range(400):
        status, answer = change("greedy", "next", {"cpus": 2 + count % 2})
        if status != 200:
            break
    assert status == 429 and "too much data" in answer["detail"] and count > 100, (count, answer)
    assert change("acme", "next", {"cpus": 3})[0] == 200


def rate():
    tokens = [request("acme", "POST", "/v1/tokens", truth("/v1/tokens"))[1]["id"] for _ in range(3)]
    assert any(request("acme", "POST", "/v1/machines/box/stop")[0] == 429 for _ in range(2000))
    assert all(request("acme", "DELETE", "/v1/tokens/" + token)[0] == 200 for token in tokens)
    assert request("acme", "GET", "/v1/machines/box")[0] == 200
    assert request("root", "POST", "/v1/machines/acme%2Fbox/stop")[0] < 300


def image_names():
    """Not even an admin of the cluster gives a name other contents by a machine's record."""
    def image(name):
        return {"image": {"name": name, "checksum": "sha256:" + "1" * 64, "url": "https://example.org/x", "user": ""}}

    def create(name):
        return request("root", "POST", "/v1/machines",
                       {"name": "box", "start": False, "description": {"cpus": 1, "memory": 1 << 25, "firmware": "bios"} | image(name)})

    assert create("own")[0] == 409
    assert create("free")[0] == 202
    assert change("root", "next", image("own"))[0] == 409


globals()[sys.argv[1]]()
