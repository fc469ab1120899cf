"""The master in one encrypted file: what a new one needs to take its place, without any backup in a bucket."""
