"""Serves the working directory, and stores what is PUT."""

import http.server
import os


class Handler(http.server.SimpleHTTPRequestHandler):
    def do_PUT(self):
        with open(self.translate_path(self.path), "wb", buffering=0) as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])))
            os.fsync(file.fileno())
        self.send_response(201)
        self.end_headers()


if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
