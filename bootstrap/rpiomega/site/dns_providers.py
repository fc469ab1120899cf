"""The credentials of DNS providers, as the environment variables that lego reads."""

from __future__ import annotations

import io
import re

from dotenv.parser import parse_stream

from omega.ingress.lego import PROVIDERS_URL, Credentials
from omega.system import input_limits
from rpiomega.errors import BadInput

# From lego's providers/dns/CODE/CODE.toml. Its other providers work too, with a file of variables.
VARIABLES = {
    "cloudflare": ["CF_DNS_API_TOKEN"],
    "desec": ["DESEC_TOKEN"],
    "digitalocean": ["DO_AUTH_TOKEN"],
    "duckdns": ["DUCKDNS_TOKEN"],
    "dynu": ["DYNU_API_KEY"],
    "gandiv5": ["GANDIV5_PERSONAL_ACCESS_TOKEN"],
    "godaddyv3": ["GODADDYV3_PERSONAL_ACCESS_TOKEN"],
    "hetzner": ["HETZNER_API_TOKEN"],
    "ionos": ["IONOS_API_KEY"],
    "namecheap": ["NAMECHEAP_API_USER", "NAMECHEAP_API_KEY"],
    "netcup": ["NETCUP_CUSTOMER_NUMBER", "NETCUP_API_KEY", "NETCUP_API_PASSWORD"],
    "ovh": ["OVH_ENDPOINT", "OVH_APPLICATION_KEY", "OVH_APPLICATION_SECRET", "OVH_CONSUMER_KEY"],
    "porkbun": ["PORKBUN_API_KEY", "PORKBUN_SECRET_API_KEY"],
    "route53": ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION"],
}
# Each of lego's variables has an underscore, which tells it from a token in Base64 that ends with "=".
VARIABLE_NAME = re.compile(r"[A-Z0-9]+_[A-Z0-9_]+")


def parse_credentials(text: str, provider: str) -> Credentials:
    """Return the variables for a bare token, or for lines NAME=VALUE as in a .env file.

    :raises BadInput: the text is neither, or the provider needs more than a token. The error never quotes the text
    """
    if len(text) > input_limits.MAX_FILE_SIZE:
        raise BadInput(f"the token file is {input_limits.TOO_LARGE}", "name the file that has only the token")
    names = VARIABLES.get(provider, [])
    words = text.split()
    if len(names) == len(words) == 1 and not re.match(f"{VARIABLE_NAME.pattern}=", words[0]):
        return {names[0]: words[0]}
    expected = ", ".join(names) or f"the variables at {PROVIDERS_URL}{provider}/"
    hint = f"write lines NAME=VALUE for {expected}"
    entries = [entry for entry in parse_stream(io.StringIO(text)) if entry.key or entry.error]
    if not entries:
        raise BadInput("the token file is empty", hint)
    credentials = {}
    for entry in entries:
        if not (entry.key and entry.value and VARIABLE_NAME.fullmatch(entry.key)):
            raise BadInput(f"line {entry.original.line} of the token file is not NAME=VALUE", hint)
        credentials[entry.key] = entry.value
    return credentials
