"""Runs the conformance kit, and appends each response that it receives to a file: record_responses.py KIT FILE ARGUMENT...

The file has one JSON object per line, for `.ci/openapi recorded`.
"""

import base64
import importlib
import json
import sys
import threading
from typing import Any


def main() -> None:
    kit_folder, file, *arguments = sys.argv[1:]
    sys.dont_write_bytecode = True
    sys.path.insert(0, kit_folder)
    kit = importlib.import_module("conformance")
    send = kit.Agent.send
    lock = threading.Lock()

    def send_and_record(agent: object, method: str, target: str, *more: object, **options: object) -> Any:
        answer = send(agent, method, target, *more, **options)
        if not answer.error:
            body = base64.b64encode(answer.body).decode()
            row = {"method": method, "target": target, "status": answer.status, "headers": answer.headers, "body": body}
            with lock, open(file, "a") as output:
                print(json.dumps(row), file=output)
        return answer

    kit.Agent.send = send_and_record
    sys.argv = [str(kit.__file__), *arguments]
    kit.main()


if __name__ == "__main__":
    main()
