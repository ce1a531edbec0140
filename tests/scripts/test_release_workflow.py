"""What the release workflow's steps publish. Stand-ins record the commands of gh and docker."""

import os

import pytest
import yaml

from tests.support.copies import ROOT
from tests.support.platforms import needs_linux
from tests.support.processes import run

pytestmark = needs_linux

JOBS = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]
PACKAGES = ["raftkv-1.2.3-py3-none-any.whl", "raftkv-1.2.3.tar.gz"]
IMAGE = "ghcr.io/owner/raftkv:1.2.3"
STAND_INS = """
gh() { if [ "$2" = view ]; then [ "$PUBLISHED" ] && echo false; else echo "$*"; fi; }
docker() { if [ "$3" = inspect ]; then [ "$PUBLISHED" ]; elif [ "$1" != login ]; then echo "$*"; fi; }
"""


def run_last_script(job, directory, **variables):
    script = [step["run"] for step in JOBS[job]["steps"] if "run" in step][-1]
    github = {"GITHUB_REF_NAME": "v1.2.3", "GITHUB_REPOSITORY": "Owner/RaftKV"}
    return run(["bash", "-ec", STAND_INS + script], directory, env={"PATH": os.environ["PATH"], **github, **variables})


@pytest.mark.parametrize(
    ("version", "heading", "is_accepted"),
    [("1.2.3", "1.2.3", True), ("1.2.2", "1.2.3", False), ("1.2.3", "Unreleased", False)],
)
def test_the_package_and_the_changelog_must_have_the_version_of_the_tag(tmp_path, version, heading, is_accepted):
    (tmp_path / "dist").mkdir()
    (tmp_path / f"dist/raftkv-{version}.tar.gz").touch()
    (tmp_path / "CHANGELOG.md").write_text(f"# Changelog\n\n## {heading}\n")
    assert (run_last_script("source", tmp_path).status == 0) == is_accepted


def test_the_release_has_the_packages_and_their_checksums(tmp_path):
    for name in PACKAGES:
        (tmp_path / name).write_text(name)
    done = run_last_script("release", tmp_path)
    assert done.stdout.split()[:6] == ["release", "create", "v1.2.3", *PACKAGES, "SHA256SUMS"], done
    assert run(["sha256sum", "--check", "SHA256SUMS"], tmp_path).stdout.count(": OK") == len(PACKAGES)


def test_the_tag_of_the_version_joins_the_images_that_were_pushed(tmp_path):
    architectures = [each["architecture"] for each in JOBS["image"]["strategy"]["matrix"]["include"]]
    pushed = [run_last_script("image", tmp_path, ARCHITECTURE=name).stdout.split()[-1] for name in architectures]
    assert pushed == [f"{IMAGE}-amd64", f"{IMAGE}-arm64"]
    assert run_last_script("manifest", tmp_path).stdout.split()[2:] == ["create", "--tag", IMAGE, *pushed]


@pytest.mark.parametrize("job", ["release", "manifest"])
def test_a_repeated_run_does_not_replace_what_is_published(tmp_path, job):
    done = run_last_script(job, tmp_path, PUBLISHED="yes")
    assert (done.status, done.stdout) == (0, "")
