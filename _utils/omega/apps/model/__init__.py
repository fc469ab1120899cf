"""What an app is: its version, names, mounts and permissions. Every machine imports these modules."""
