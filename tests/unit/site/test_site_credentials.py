"""URLs with credentials in the site file: workstation and master reject them without showing them."""

import json
import re

import pytest
from test_site_yaml import verdicts

SECRET = "hush-hush"
URL_KEYS = [
    "salt: {repository: {uri: %s}}",
    "salt: {repository: {key_url: %s}}",
    "docker: {repository: {uri: %s}}",
    "docker: {repository: {key_url: %s}}",
    "docker: {mirrors: [%s]}",
    "docker: {mirrors: ['http://mirror.lan:5000', %s]}",
    "docker: {insecure_registries: [%s]}",
    "docker: {daemon: {registry-mirrors: [%s]}}",
    "docker: {daemon: {proxies: {http-proxy: %s}}}",
    "consul: {image: %s}",
    "b2: {endpoint: %s}",
    "formula: {remote: %s}",
    "sources: {apt_proxy: %s}",
    "sources: {pip_index: %s}",
    "cache: {images: true, upstream: %s}",
    "cache: {images: true, image: %s}",
    "time: {servers: [%s]}",
    # Keys that expect other content or another type.
    "docker: {mirrors: %s}",
    "docker: {data_root: %s}",
    "docker: {source: %s}",
    "docker: {allow_downgrade: %s}",
    "docker: {version: [%s]}",
    "sources: %s",
    "sources: {apt_proxy: [%s]}",
    "packages: {extra: [{a: %s}]}",
]


def quoted(url):
    return json.dumps(url)


@pytest.mark.parametrize("key", URL_KEYS)
@pytest.mark.parametrize("host", ["h.lan", "a-host-with-a-name-of-its-own.example.com"])
def test_no_key_takes_a_password_and_no_message_shows_it(tmp_path, key, host):
    for said in verdicts(tmp_path, f"  {key % quoted(f'https://me:{SECRET}@{host}/x')}\n"):
        assert said and SECRET not in said and "hush" not in said


LOGINS = [
    f"http://{SECRET}@h/",
    f"http://me%3A{SECRET}%40h/",
    f"HTTP://me:{SECRET}@h/",
    f"http://me:{SECRET}/x@h/",
    f"http://me:x?{SECRET}@h/",
    f"http://me:x#{SECRET}@h/",
    f"http://me:{SECRET}＠h/",
    f"http://h\\@{SECRET}/",
    f"//me:{SECRET}@h/",
    f"me:{SECRET}@h:3142",
    f" http://me:{SECRET}@h/",
]


@pytest.mark.parametrize("url", LOGINS)
@pytest.mark.parametrize(
    "key", ["sources: {apt_proxy: %s}", "b2: {endpoint: %s}", "docker: {mirrors: [%s]}", "cache: {upstream: %s}"]
)
def test_credential_formats(tmp_path, key, url):
    for said in verdicts(tmp_path, f"  {key % quoted(url)}\n"):
        assert said and SECRET not in said


@pytest.mark.parametrize(
    "remote",
    [
        f"ssh://git%3A{SECRET}@h/x.git",
        f"git:{SECRET}@github.com:me/x.git",
        f"git:{SECRET}@github.com/me/x.git",
        f"https://me:{SECRET}/1@h/x.git",
        f"https:{SECRET}@h/x.git",
        f"--upload-pack={SECRET}",
    ],
)
def test_remotes_with_credentials(tmp_path, remote):
    for said in verdicts(tmp_path, f"  formula: {{remote: {quoted(remote)}}}\n"):
        assert "formula.remote: " in said and SECRET not in said


@pytest.mark.parametrize(
    "remote",
    [
        "git@github.com:me/x.git",
        "github.com:me/x.git",
        "git@[2001:db8::1]:x.git",
        "ssh://git@h/x.git",
        "ssh://git@h:2222/x.git",
        "ssh://git@[::1]:22/x.git",
        "ssh://git@[fe80::1]/x.git",
        "git@h:a@b/x.git",
        "h:/srv/a@b:c",
        "https://h:8443/a@b/x.git",
        "https://h/~me/x.git",
        "https://h/a:b/x.git",
        "https://h:8443",
        "file:///srv/a:b@c.git",
        "/srv/a:b@c.git",
        "",
    ],
)
def test_remotes_without_credentials(tmp_path, remote):
    assert verdicts(tmp_path, f"  formula: {{remote: {quoted(remote)}}}\n") == ("", "")


@pytest.mark.parametrize("remote", ["http://h/x.git", "git://h/x.git", "HTTP://h/x", "ftp://h/x", "https::http://h/x"])
def test_an_unauthenticated_remote_needs_signers(tmp_path, remote):
    refusals = verdicts(tmp_path, f"  formula: {{remote: {quoted(remote)}}}\n")
    assert all("formula.signers" in refusal for refusal in refusals)
    signers = '["you@example.com ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"]'
    assert verdicts(tmp_path, f"  formula: {{remote: {quoted(remote)}, signers: {signers}}}\n") == ("", "")


@pytest.mark.parametrize(
    "url", ["http://h", "http://h:3142", "https://h.lan/a@b/", "http://[::1]:3142/", "http://1.2.3.4:80/x%20y"]
)
def test_urls_without_credentials(tmp_path, url):
    assert verdicts(tmp_path, f"  sources: {{apt_proxy: {quoted(url)}}}\n") == ("", "")


def test_values_that_are_not_passwords_stay_allowed(tmp_path):
    lines = "  docker: {daemon: {proxies: {http-proxy: 'http://proxy:3128', no-proxy: 'a,b@c'}, dns: [], a: 1}}\n"
    assert verdicts(tmp_path, lines) == ("", "")


PASTED = f"-----BEGIN OPENSSH PRIVATE KEY-----\n{'b3BlbnNz' * 8}\n{'aGFzaC1o' * 8}\n-----END OPENSSH PRIVATE KEY-----\n"
FILE_KEYS = [
    "consul: {archive: %s}",
    "users: {identity: %s}",
    "users: {known_hosts: %s}",
    "network: {wifi: {ssid: home, secret_file: %s}}",
    "sources: {ca_bundle: %s}",
]


@pytest.mark.parametrize("key", FILE_KEYS)
@pytest.mark.parametrize("text", [PASTED, PASTED.replace("\n", " ")], ids=["lines", "folded"])
def test_file_content_instead_of_a_path_is_rejected_and_not_shown(tmp_path, key, text):
    for said in verdicts(tmp_path, f"  {key % quoted(text)}\n"):
        assert re.findall(r"(\w+): %s", key)[0] + ": " in said
        assert "b3Blb" not in said and "aGFz" not in said


def test_a_numeric_wifi_password_instead_of_a_path_is_not_shown(tmp_path):
    for said in verdicts(tmp_path, "  network: {wifi: {ssid: home, secret_file: 86420975}}\n"):
        assert "secret_file: " in said and "86420975" not in said


def test_a_pasted_key_that_is_not_yaml_is_not_shown(tmp_path):
    for said in verdicts(tmp_path, f"  users:\n    identity: {PASTED}"):
        assert said and "b3Blb" not in said and "aGFz" not in said


@pytest.mark.parametrize("image", ["a:1", "lan:5000/a/b:1", "a@sha256:" + "0" * 64, "a:1@sha256:" + "0" * 64])
def test_image_references_stay_allowed(tmp_path, image):
    assert verdicts(tmp_path, f"  consul: {{image: '{image}', allow_unsupported_upgrade: true}}\n") == ("", "")


@pytest.mark.parametrize(
    "lines",
    ["  sources:\n    apt_proxy:http://me:{}@h/\n    ca_bundle: x\n", "  b2:\n    endpoint:'https://me:{}@h/': x\n"],
)
def test_text_that_is_not_yaml(tmp_path, lines):
    for said in verdicts(tmp_path, lines.format(SECRET)):
        assert said and SECRET not in said
