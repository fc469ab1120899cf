"""A fake engine that answers pings and fails all other requests, as if its disk were hung or full."""

import contextlib
import http.server
import json
import socketserver
import tempfile
import threading


@contextlib.contextmanager
def serve(hang=False, known=(), says="no space left on device", pulls=False):
    """Yield the base URL of an engine that responds with status 500, or with `hang` never responds.

    :param known: {path suffix: response} for GET requests that succeed
    :param says: the error message
    :param pulls: the engine has no images, and each pull starts and then fails with the error
    """
    over = threading.Event()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            answers = {"/_ping": "OK", **dict(known)} if self.command == "GET" else {}
            answer = next((answers[end] for end in answers if self.path.endswith(end)), None)
            if hang and answer is None:
                over.wait(30)
            if pulls and self.path.endswith("/json"):
                self.answer(404, b'{"message": "No such image"}')
            elif pulls and "/images/" in self.path:
                self.broken_off()
            else:
                self.answer(200 if answer else 500, json.dumps(answer or {"message": says}).encode())

        do_POST = do_GET

        def broken_off(self):
            """Respond like an engine that has started streaming progress: status 200, chunked."""
            lines = [{"status": "Pulling from tiny"}, {"errorDetail": {"message": says}, "error": says}]
            chunks = [f"{json.dumps(line)}\r\n" for line in lines]
            text = "".join(f"{len(chunk):x}\r\n{chunk}\r\n" for chunk in [*chunks, ""])
            self.answer(200, text.encode(), ("Transfer-Encoding", "chunked"))

        def answer(self, status, body, size=None):
            self.send_response(status)
            self.send_header("Api-Version", "1.41")
            self.send_header("Content-Type", "application/json")
            self.send_header(*(size or ("Content-Length", str(len(body)))))
            self.end_headers()
            self.wfile.write(body)

        def address_string(self):
            return "local"

        def log_message(self, *arguments):
            pass

    class Server(socketserver.ThreadingMixIn, socketserver.UnixStreamServer):
        daemon_threads = True

    # A separate, short directory: a socket path has at most 107 characters.
    with tempfile.TemporaryDirectory() as folder, Server(f"{folder}/engine.sock", Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"unix://{server.server_address}"
        over.set()
        server.shutdown()
