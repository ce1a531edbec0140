"""An application that writes all the time, and knows which of its writes were acknowledged."""

import re
import shlex
import shutil
import uuid

from tests.harness.hosts.cache import HERE
from tests.support.processes import wait_until


class Writer:
    """The end of its `with` block checks that no call has failed, and that the cluster has every acknowledged write."""

    def __init__(self, network, profile="cluster/apps/shop", command=None):
        """`command` starts writing.py from the administrator's computer. The hosts have that file in /mnt/share."""
        name = uuid.uuid4().hex[:8]
        program = shutil.copy(HERE / "writing.py", network.share)
        self._admin, self._profile, self._prefix, self._log = network.admin, profile, f"shop/{name}/", f"{name}.log"
        self._command = command or f"python {shlex.quote(str(program))}"

    def __enter__(self):
        self._process = self._admin.start(f"{self._command} write {self._profile} {self._prefix}", self._log)
        self.wait_for_writes()
        return self

    def __exit__(self, kind, *_):
        if self._process is None:
            return
        try:
            if kind is None:
                self.wait_for_writes()
        finally:
            self.stop()
        if kind is None:
            assert not self.failures(), self.failures()
            assert not (lost := self.lost()), f"acknowledged writes are lost: {lost}"

    def stop(self):
        """For an outage. After that, the checks are left to the caller."""
        self._admin.stop(self._process)
        self._process = None
        print(f"the writer had {len(self.acknowledged())} writes acknowledged; failed calls: {self.failures()}")

    def wait_for_writes(self):
        def has_written():
            assert self._process.poll() is None, self._output()
            return len(self.acknowledged()) >= wanted

        wanted = len(self.acknowledged()) + 5
        wait_until(has_written, "the writer makes progress", 120)

    def acknowledged(self):
        return [int(number) for number in re.findall(r"^acknowledged (\d+)\n", self._output(), re.M)]

    def failures(self):
        return re.findall("^failed .*", self._output(), re.M)

    def lost(self):
        """The numbers of the acknowledged writes that a new client does not find."""
        acknowledged = self.acknowledged()
        self._admin.run(f"{self._command} read {self._profile} {self._prefix} >{self._log}.read")
        found = set((self._admin.directory / f"{self._log}.read").read_text().splitlines())
        return [number for number in acknowledged if f"{self._prefix}{number} {number}" not in found]

    def _output(self):
        return (self._admin.directory / self._log).read_text()
