"""Which environment and which Python `raftkv apply --package` chooses for a machine."""

import json
import sys
import zipfile
from itertools import count

import pytest

from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.rollout.environments import choose_environment
from raftkv.tools.deploy.rollout.package import Python, read_package
from raftkv.tools.deploy.scripts import inspect_python
from tests.support.setup_folders import write_script

OWN, RICH = "raftkv-1.5.0-py3-none-any", "rich-13.0-py3-none-any"
FOR_13, FOR_14 = (f"grpcio-1.0-cp3{minor}-cp3{minor}-manylinux2014_x86_64" for minor in (13, 14))


def python(minor, has_venv=True):
    return Python(f"/usr/bin/python3.{minor}", minor, f"cp3{minor}", "x86_64", "2.34", has_venv)


@pytest.fixture
def build(tmp_path):
    """Each build has other timestamps, and another description."""

    def build_package(*names, code="", oldest="3.10"):
        (folder := tmp_path / str(year := next(years))).mkdir()
        for name in names:
            project, version, _ = name.split("-", 2)
            info = f"{project}-{version}.dist-info"
            metadata = f"Requires-Python: >={oldest}\nRequires-Dist: grpcio>=1\n\n{year}"
            files = {f"{project}/code.py": name + code, f"{info}/METADATA": metadata}
            with zipfile.ZipFile(folder / f"{name}.whl", "w") as wheel:
                for file, text in {**files, f"{info}/RECORD": "\n".join([*files, "../../../bin/x", "x.pyc"])}.items():
                    wheel.writestr(zipfile.ZipInfo(file, (year, 1, 1, 0, 0, 0)), text)
        return read_package(folder)

    years = count(2000)
    return build_package


def machine(*pythons, installed=None, name="1.5.0-earlier", runs=True):
    path = f"/opt/raftkv/packages/{name}"
    report = {"pythons": [each._asdict() for each in pythons]}
    if installed:
        projects = {each.project: (each.version, each.digest) for each in installed.wheels}
        report["environments"] = [
            {"path": path, "python": report["pythons"][0] if runs else None, "projects": projects}
        ]
    return {"inspection": json.dumps(report), "current": path, "python_installer": "uv python install"}


@pytest.mark.parametrize(
    "wheels",
    [
        [OWN, RICH, FOR_13],
        [OWN],
        [OWN, RICH, FOR_14],
        [OWN, RICH, FOR_13, FOR_14, "celery-5-py3-none-any", "rich-9.0-py3-none-any"],
        [OWN, "rich-14.0-py3-none-any", FOR_14],
        ["raftkv-1.5.0-cp314-cp314-linux_x86_64", FOR_14],
    ],
)
def test_rebuilt_wheels_and_those_for_other_machines_leave_an_installation_alone(wheels, build):
    facts = machine(python(13), installed=build(OWN, RICH, FOR_13))
    assert choose_environment(build(*wheels), facts).name == "1.5.0-earlier"


@pytest.mark.parametrize(
    ("wheels", "code", "change"),
    [
        (["raftkv-1.10.0-py3-none-any"], "", "raftkv 1.5.0 -> 1.10.0 (upgrade)"),
        (["raftkv-1.4.0-py3-none-any"], "", "raftkv 1.5.0 -> 1.4.0 (downgrade)"),
        (["raftkv-1.5.0rc1-py3-none-any"], "", "raftkv 1.5.0 -> 1.5.0rc1 (downgrade)"),
        ([OWN], "a fix", "raftkv 1.5.0 -> 1.5.0 (another build)"),
        ([OWN, "raftkv-1.5.0-cp313-cp313-linux_x86_64"], "", "raftkv 1.5.0 -> 1.5.0 (another build)"),
        ([OWN, RICH, "rich-14.0-py3-none-any"], "", "dependencies: rich 13.0 -> 14.0 (upgrade)"),
    ],
)
def test_other_contents_get_a_new_environment_and_the_plan_has_both_versions(wheels, code, change, build):
    target = choose_environment(build(*wheels, code=code), machine(python(13), installed=build(OWN, RICH)))
    assert target.name != "1.5.0-earlier"
    assert change in target.changes
    assert bool(target.warnings) == ("downgrade" in change)


def test_broken_environment_is_rebuilt_beside_itself_once(build):
    package = build(OWN)
    broken = machine(python(14), installed=package, name=package.name, runs=False)
    target = choose_environment(package, broken)
    assert target.name != package.name
    assert target.is_repair
    assert not choose_environment(build(OWN, code="a fix"), broken).is_repair
    assert choose_environment(package, machine(python(14), installed=package, name=target.name)).name == target.name


@pytest.mark.parametrize(("wheels", "minor"), [([OWN], 14), ([OWN, FOR_13], 13), ([OWN, FOR_13, FOR_14], 14)])
def test_first_supported_python_that_the_wheels_fit_is_chosen(wheels, minor, build):
    facts = machine(python(9), python(15, has_venv=False), python(14), python(13))
    assert choose_environment(build(*wheels), facts).python == python(minor)


def test_node_moves_to_the_python_that_its_new_release_requires(build):
    facts = machine(python(12), python(15), installed=build(OWN))
    target = choose_environment(build("raftkv-3.0.0-py3-none-any", oldest="3.15"), facts)
    assert target.python == python(15)
    assert "Python 3.12 -> 3.15" in target.changes


def test_refusal_names_the_machines_python(build):
    facts = machine(python(12), python(15, has_venv=False), installed=build(OWN))
    with pytest.raises(Failed, match=r"needs Python 3.15 .* has 3.12, 3.15 without venv; .*: uv python install 3.15$"):
        choose_environment(build("raftkv-3.0.0-py3-none-any", oldest="3.15"), facts)
    with pytest.raises(Failed, match=f"it has Python 3.13 .*, but {FOR_14}.whl is for another Python"):
        choose_environment(build(OWN, FOR_14, code="a fix"), machine(python(13), installed=build(OWN)))


@pytest.mark.parametrize(
    ("tags", "fits"),
    {
        "py2.py3-none-any": True,
        "1-cp39-abi3-manylinux_2_34_x86_64": True,
        "cp313-cp313-manylinux_2_5_x86_64.manylinux1_x86_64": True,
        "cp314-abi3-manylinux2014_x86_64": False,
        "cp313-cp313t-linux_x86_64": False,
        "cp39-abi3-manylinux_2_35_x86_64": False,
        "cp39-abi3-manylinux2014_aarch64": False,
        "cp39-abi3-musllinux_1_2_x86_64": False,
        "cp39-abi3-macosx_10_9_x86_64": False,
    }.items(),
)
def test_wheel_fits_by_its_tags(tags, fits, build):
    assert build(f"raftkv-1.5.0-{tags}").wheels[0].fits(python(13)) == fits


def test_inspection_tells_an_intact_installation_from_a_broken_and_a_slow_one(build, tmp_path, capsys, monkeypatch):
    def target():
        inspect_python.main([str(environment), "--", sys.executable, "/missing"])
        return choose_environment(package, {"inspection": capsys.readouterr().out, "current": str(environment)})

    package, environment = build(OWN), tmp_path / "by-hand"
    with zipfile.ZipFile(next(tmp_path.rglob("*.whl"))) as wheel:
        wheel.extractall(environment / "lib/python3/site-packages")
    write_script(environment / "bin/raftkv-node", "exit 0")
    (environment / "bin/python3").symlink_to(sys.executable)
    assert target().name == ""
    write_script(environment / "bin/raftkv-node", "exit 1")
    assert target().is_repair
    write_script(environment / "bin/raftkv-node", "exec sleep 600")
    monkeypatch.setattr(inspect_python, "TIMEOUT_S", 0.01)
    with pytest.raises(SystemExit, match="did not respond"):
        target()
