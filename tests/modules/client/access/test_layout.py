"""Which folders `raftkv setup` and DOCTOR take for the profiles of applications."""

from raftkv.client.access.layout import app_profiles


def test_profile_needs_a_certificate_and_an_applications_name(tmp_path):
    assert app_profiles(tmp_path) == []
    apps = tmp_path / "apps"
    for name in ("shop", "shop.old", "Mail", "a" * 64, "a" * 65):
        (apps / name).mkdir(parents=True)
        (apps / name / "client.pem").touch()
    (apps / "notes").touch()
    (apps / "empty").mkdir()
    (apps / "broken").mkdir()
    (apps / "broken/client.pem").symlink_to("missing")
    assert app_profiles(tmp_path) == [apps / ("a" * 64), apps / "broken", apps / "shop"]
