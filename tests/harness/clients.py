"""Builds programs that use the native clients. They lie outside the cargo workspace, and share one folder for their builds."""

import os
import subprocess
import sys
from pathlib import Path

from .processes import ROOT, TARGET, install, new_path, output

BUILDS = TARGET / "clients"


def build(*words: object, cwd: Path = ROOT) -> None:
    """Runs a command that calls cargo. A debug build stays unoptimized in the full tier too."""
    settings = {"CARGO_TARGET_DIR": str(BUILDS), "CARGO_PROFILE_DEV_OPT_LEVEL": "0"}
    subprocess.run([*map(str, words)], cwd=cwd, env=os.environ | settings, check=True)


def install_wheel(profile: str) -> None:
    """Builds the Python package with this profile of cargo, and installs its wheel for this process and its children."""
    tools, wheels, site = install("maturin", "maturin>=1.17,<2"), new_path("wheels"), new_path("site")
    # A lower priority lets the nodes of other tests keep their leaders.
    build("nice", "-n", 5, tools / "bin/maturin", "build", "--quiet", "--profile", profile, "--out", wheels, cwd=ROOT / "client/python")
    output(tools / "bin/pip", "install", "--no-index", "--target", site, *wheels.iterdir())
    sys.path.insert(1, str(site))
    os.environ["PYTHONPATH"] = str(site)
