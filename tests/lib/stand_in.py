"""Whether a test's machines run with the stand-in for KVM. test.sh decides the same for shell scripts."""

import os
import pathlib

ROOT = pathlib.Path(__file__).resolve().parents[2]
GENERIC = "generic"


def kvm_is_usable():
    return os.access("/dev/kvm", os.R_OK | os.W_OK)


def recorded_hosts():
    return sorted(file.stem for file in (ROOT / "tests/lib/kvm/hosts").glob("*.txt") if file.stem != GENERIC)


def host(variables=os.environ):
    """The name of the host that the stand-in plays, or None if machines run with this computer's KVM."""
    return variables.get("STAND_IN") or (None if kvm_is_usable() else GENERIC)


def environment():
    """The variables that ferry needs to run machines."""
    return {"LD_PRELOAD": str(ROOT / "build/tests/kvm" / host() / "stand_in.so")} if host() else {}
