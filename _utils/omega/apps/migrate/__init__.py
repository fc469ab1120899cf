"""The part of `import`, `move` and `export` that runs on the machines: surveys, and copies with rsync."""
