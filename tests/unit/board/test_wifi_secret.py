"""The file with the Wi-Fi passphrase: the key that it gives, and the files that are refused."""

import pytest
import yaml

from rpiomega.errors import NodeError
from rpiomega.setup import static_address
from rpiomega.site.load import parse

# A test vector of IEEE 802.11i-2004, H.4.3.
SSID = "ThisIsASSID"
SECRET = "ThisIsAPassword"
KEY = "0dc0d6eb90555ed6419756b9a15ec3e3209b63df707dd508d14581f8982721af"


def wifi_settings(folder, text, mode=0o600, secret_file="wifi"):
    (folder / "wifi").write_bytes(text.encode())
    (folder / "wifi").chmod(mode)
    nodes = {"pi1": {"address": "192.168.1.11", "roles": ["master", "manager"]}}
    network = {"gateway": "192.168.1.1", "dns": ["192.168.1.1"], "wifi": {"ssid": SSID, "secret_file": secret_file}}
    document = yaml.safe_dump({"rpiomega": {"cluster": "home", "nodes": nodes, "network": network}})
    site = parse(document, folder / "site.sls", files=False)
    return static_address.wifi_settings(site, folder)


@pytest.mark.parametrize("text", [SECRET, f"\ufeff{SECRET}\r\n", f"{SECRET}\n\n"])
def test_a_secret_from_any_editor_gives_the_same_key(tmp_path, text):
    assert wifi_settings(tmp_path, text).psk == KEY


def test_a_secret_others_can_read_is_refused(tmp_path):
    with pytest.raises(NodeError, match="readable"):
        wifi_settings(tmp_path, SECRET, mode=0o644)


@pytest.mark.parametrize("text", [f"{SECRET}\n{SECRET}", f"# home\n{SECRET}\n", f"{SECRET}\t"])
def test_a_file_with_more_than_the_secret_is_refused(tmp_path, text):
    """With a wrong key the board would never join its network, and nothing would say why."""
    with pytest.raises(NodeError, match="more than one line") as refused:
        wifi_settings(tmp_path, text)
    assert SECRET not in str(refused.value)


def test_a_secret_given_instead_of_a_file_name_is_not_shown(tmp_path):
    with pytest.raises(NodeError, match="secret_file") as refused:
        wifi_settings(tmp_path, SECRET, secret_file=SECRET)
    assert SECRET not in str(refused.value)
