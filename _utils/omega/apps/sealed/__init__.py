"""
A sealed copy of an app runs on restored data, sends no packet out, and writes only to its own folder.

`definition` turns a version into that of its copy. On the app's node, `network` isolates the copy, `resources` finds
what it may use, `copies` starts and removes it, and `expiry` removes it in time. A manager gives it a `route`.
`omega.backup.restore.app_copy` restores its data, for `rpiomega try` and the drill.
"""
