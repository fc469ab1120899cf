"""
An address of the home network that follows an app, or several on one node; see docs/how-to/names.md.

Whoever starts an app writes one of the `claims`, because the supervisor may not change the node's network. The `daemon`
holds each claimed address on the node's `interface`, behind nftables `rules`. Docker publishes the app's ports there.
"""
