"""The owner's own reverse proxy: recognises it, reads its routes, and hands them to the ingress. Changes nothing."""
