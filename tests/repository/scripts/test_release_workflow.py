"""What the workflows' steps publish. Stand-ins record the commands of gh, docker and helm."""

import os
from fnmatch import fnmatch

import pytest
import yaml

from tests.support.copies import ROOT
from tests.support.platforms import needs_linux
from tests.support.processes import run

pytestmark = needs_linux

JOBS = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]
PACKAGES = ["raftkv-1.2.3-py3-none-any.whl", "raftkv-1.2.3.tar.gz"]
IMAGE = "ghcr.io/owner/raftkv"
STAND_INS = """
gh() { if [ "$2" = view ]; then [ -v ASSETS ] && echo "$ASSETS"; else echo "$*"; fi; }
docker() { if [ "$3" = inspect ]; then [ "$PUBLISHED" ]; elif [ "$1" != login ]; then echo "$*"; fi; }
helm() { if [ "$1" = show ]; then [ "$PUBLISHED" ]; elif [ "$2" != login ]; then echo "$*"; fi; }
"""


def run_last_script(job, directory, **variables):
    script = [step["run"] for step in JOBS[job]["steps"] if "run" in step][-1]
    github = {"GITHUB_REF_NAME": "v1.2.3", "GITHUB_REPOSITORY": "Owner/RaftKV", "GITHUB_SHA": "abc"}
    return run(["bash", "-ec", STAND_INS + script], directory, env={"PATH": os.environ["PATH"], **github, **variables})


@pytest.mark.parametrize(
    ("version", "chart", "heading", "is_accepted"),
    [
        ("1.2.3", "1.2.3", "1.2.3", True),
        ("1.2.2", "1.2.3", "1.2.3", False),
        ("1.2.3", "1.2.2", "1.2.3", False),
        ("1.2.3", "1.2.3", "Unreleased", False),
    ],
)
def test_the_packages_and_the_changelog_must_have_the_tags_version(tmp_path, version, chart, heading, is_accepted):
    (tmp_path / "dist").mkdir()
    (tmp_path / f"dist/raftkv-{chart}.tgz").touch()
    (tmp_path / f"dist/raftkv-{version}.tar.gz").touch()
    (tmp_path / "CHANGELOG.md").write_text(f"# Changelog\n\n## {heading}\n")
    assert (run_last_script("source", tmp_path).status == 0) == is_accepted


@pytest.mark.parametrize("earlier", [{}, {"ASSETS": ""}, {"ASSETS": PACKAGES[0]}], ids=["new", "empty", "incomplete"])
def test_the_release_is_published_with_the_packages_and_their_checksums(tmp_path, earlier):
    for name in PACKAGES:
        (tmp_path / name).write_text(name)
    *created, packages, checksums, last = run_last_script("release", tmp_path, **earlier).stdout.splitlines()
    assert [line.split()[1:4] for line in created] == ([] if earlier else [["create", "v1.2.3", "--draft"]])
    assert packages.split() == ["release", "upload", "v1.2.3", "--clobber", *PACKAGES]
    assert (checksums, last) == ("release upload v1.2.3 SHA256SUMS", "release edit v1.2.3 --draft=false")
    assert run(["sha256sum", "--check", "SHA256SUMS"], tmp_path).stdout.count(": OK") == len(PACKAGES)


def test_the_tag_of_the_version_joins_the_images_that_were_pushed(tmp_path):
    architectures = [each["architecture"] for each in JOBS["image"]["strategy"]["matrix"]["include"]]
    pushed = [run_last_script("image", tmp_path, ARCHITECTURE=name).stdout.split()[-1] for name in architectures]
    assert pushed == [f"{IMAGE}:abc-amd64", f"{IMAGE}:abc-arm64"]
    assert run_last_script("manifest", tmp_path).stdout.split()[2:] == ["create", "--tag", f"{IMAGE}:1.2.3", *pushed]


def test_the_chart_of_the_release_is_pushed_under_another_name_than_the_image(tmp_path):
    download, push = run_last_script("chart", tmp_path, GITHUB_REPOSITORY_OWNER="Owner").stdout.splitlines()
    assert download == "release download v1.2.3 --pattern raftkv-1.2.3.tgz"
    assert push == "push raftkv-1.2.3.tgz oci://ghcr.io/owner/charts"


def test_pypi_gets_only_the_python_packages_of_the_release(tmp_path):
    patterns = run_last_script("pypi", tmp_path).stdout.strip().split(" --pattern ")[1:]
    files = [*PACKAGES, "raftkv-1.2.3.tgz", "SHA256SUMS"]
    assert [name for name in files if any(fnmatch(name, pattern) for pattern in patterns)] == PACKAGES


@pytest.mark.parametrize("job", ["release", "image", "chart"])
def test_a_repeated_run_does_not_replace_what_is_published(tmp_path, job):
    done = run_last_script(job, tmp_path, PUBLISHED="yes", ASSETS="SHA256SUMS")
    assert done.status == 0
    assert {*done.stdout.split()}.isdisjoint({"create", "upload", "push"})


def test_only_a_tag_publishes_and_each_registry_needs_the_consent_of_the_owner():
    def conditions(command):
        steps = [(job, step) for job in JOBS.values() for step in job["steps"] if command in step.get("run", "")]
        return {step.get("if", job.get("if")) for job, step in steps}

    assert conditions("gh release upload") == {"github.ref_type == 'tag'"}
    assert conditions("docker login") == {"github.ref_type == 'tag' && vars.PUBLISH_IMAGE == 'true'"}
    assert conditions("helm push") == {"github.ref_type == 'tag' && vars.PUBLISH_CHART == 'true'"}
    may_upload = [job["if"] for job in JOBS.values() if "id-token" in job.get("permissions", ())]
    assert may_upload == ["github.ref_type == 'tag' && vars.PUBLISH_PYPI == 'true'"]


def test_the_site_is_always_built_but_needs_the_consent_of_the_owner_to_be_published():
    jobs = yaml.safe_load((ROOT / ".github/workflows/site.yml").read_text())["jobs"]
    assert {name: job.get("if") for name, job in jobs.items()} == {
        "build": None,
        "publish": "vars.PUBLISH_SITE == 'true'",
    }
