"""Static address configuration: detects the network stack of an interface, edits its files, and rolls back.

Each stack (`networkmanager`, `netplan`, `networkd`, `dhcpcd`) implements `stack.Stack`. The edits are pure functions of
the files' contents (`keyfile`, `netplan_edit`, `network_file`, `supplicant`): they replace the address settings and
preserve all others, or raise StepError with the file and key that conflict. An existing file is copied to
``NAME.before-rpiomega`` before it is edited (`secret_files`). `device` and `ifupdown` detect unsupported interfaces.
"""
