"""Static address configuration: detects the network stack of an interface, edits its files, and rolls back.

Each stack (`networkmanager`, `netplan`, `networkd`, `dhcpcd`) implements `NetworkStack`. The edits are pure functions
of the files' contents (`keyfile`, `netplan_edit`, `network_file`, `supplicant`): they replace the address settings and
preserve all others. An existing file is copied to ``NAME.before-rpiomega`` before it is edited (`secret_files`).

A preserved setting may defeat the new address or route. The stacks do not try to predict that: the change is confirmed
only if the kernel has the address and the default route and no DHCP lease, and is otherwise rolled back (`guard`).
"""
