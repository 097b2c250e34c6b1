"""A REST client that is as strict as those written in Go: one JSON type for each field, and only `OK` is a success."""

import os
import subprocess
import time

import requests

from api.checks import run

MAX_WAIT_S = 120


def fields(text="", integer="", number="", array=""):
    """Return the JSON types of the named fields. As in Go, a field may be absent, and unlisted ones are not checked."""
    kinds = ((text, (str,)), (integer, (int,)), (number, (int, float)), (array, (list,)))
    return {name: kind for names, kind in kinds for name in names.split()}


def properties(value):
    """Split a property string without any knowledge of quotes. The value that has no name gets the key ""."""
    return {part.partition("=")[0] if "=" in part else "": part.split("=", 1)[-1] for part in value.split(",")}


class RequestFailed(Exception):
    def __init__(self, response):
        body = response.json()
        self.status = f"{response.status_code} {response.reason}"
        self.message, self.errors = body["message"].rstrip("\n"), body.get("errors", {})
        super().__init__(f"{response.request.method} {response.request.path_url}: {self.status} {self.errors or ''}")


class TypedClient:
    """The methods named `it_*` are the checks, and run in order."""

    client = ""
    # Send bodies as JSON instead of forms.
    is_json = False

    def __init__(self, served, programs, directory):
        self.served, self.programs, self.directory = served, programs, directory

    @classmethod
    def check(cls, served, programs, directory):
        one = cls(served, programs, directory)
        return run(cls.client, [getattr(one, name) for name in vars(cls) if name.startswith("it_")])

    def run(self, command, stdin="", *, code=0):
        """Run a real client and return its output. It sees no proxy, no settings of the user, and checks for no updates."""
        environment = {"PATH": os.defpath, "HOME": str(self.directory), "LC_ALL": "C.UTF-8", "CHECKPOINT_DISABLE": "1"}
        done = subprocess.run(
            command,
            input=stdin,
            env=environment,
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == code, (done.stdout + done.stderr)[-550:]
        return done.stdout + done.stderr

    def send(self, method, path, **options):
        served = self.served
        response = requests.request(
            method, served.url + path, headers=served.header, verify=False, timeout=60, **options
        )
        if not response.ok:
            raise RequestFailed(response)
        return response.json()["data"]

    def call(self, method, path, parameters=None):
        where = "params" if method in ("GET", "DELETE") else "json" if self.is_json else "data"
        return self.send(method, path, **{where: parameters})

    def task(self, method, path, parameters=None):
        self.wait(self.call(method, path, parameters))

    def wait(self, upid):
        path, deadline = f"/nodes/{upid.split(':')[1]}/tasks/{upid}", time.monotonic() + MAX_WAIT_S
        types = fields("status exitstatus upid type id user node", "pid pstart starttime")
        while (status := self.get(f"{path}/status", types))["status"] == "running":
            assert time.monotonic() < deadline, f"{upid} is still running"
            time.sleep(0.3)
        assert status["exitstatus"] == "OK", [row["t"] for row in self.get(f"{path}/log", fields("t", "n"))]

    def upload(self, storage, content, name, data):
        self.wait(self.send("POST", f"{storage}/upload", data={"content": content}, files={"filename": (name, data)}))

    def get(self, path, types, parameters=None):
        found = self.call("GET", path, parameters)
        for row in found if isinstance(found, list) else [found]:
            wrong = {name: value for name, value in row.items() if name in types and type(value) not in types[name]}
            assert not wrong, f"GET {path} cannot be decoded: {wrong}"
        return found

    def expect(self, path, types, wanted, **where):
        """Read an object twice, and check that a plan would show no change. None in `wanted` means absent.

        `where` selects a row of a list.
        """

        def read():
            found = self.get(path, types)
            return next(row for row in found if where.items() <= row.items()) if where else found

        first, second = read(), read()
        drift = {name: (value, first.get(name)) for name, value in wanted.items() if first.get(name) != value}
        assert not drift, f"{path} differs (wanted, found): {drift}"
        assert first == second, f"{path} changed between two reads: {first} {second}"
        return first

    def failure(self, method, path, parameters=None):
        try:
            found = self.call(method, path, parameters)
        except RequestFailed as error:
            return error
        raise AssertionError(f"{method} {path} succeeded: {found!r:.200}")

    def destroy(self, path, phrase="does not exist"):
        """Delete an object, and check that reading it then fails with the phrase that means "deleted"."""
        if upid := self.call("DELETE", path):
            self.wait(upid)
        error = self.failure("GET", f"{path}/config" if path.split("/")[-2] in ("qemu", "lxc") else path)
        assert phrase in f"{error.status} {error.errors}", error
