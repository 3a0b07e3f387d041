"""Sends all probes to one side, and records the answers."""

import json
import shlex
from pathlib import Path

import dns_client
from answers import Answer, http_status, stable_body, stable_headers
from binaries import Binary
from cluster import ADDRESSES, CLIENT, MANAGEMENT_SECRET, Cluster
from command_recipes import write_input_files
from fixture import SECRETS, populate
from probes import Case, Command, Detail, Phase, Probe, Question, Request, case_of, with_options, with_parameters
from scratch import FILES, OUTPUT, Area, save_snapshot
from shared import Json

Transcript = dict[Case, Answer]
NO_SUCH_ROUTE = "no such route"


def record(binary: Binary, max_protocol: int | None, probes: list[Probe], questions: list[Question]) -> Transcript:
    cluster = Cluster(binary, max_protocol)
    recorder = Recorder(cluster)
    try:
        cluster.start()
        populate(cluster)
        save_snapshot(cluster)
        write_input_files(binary)
        recorder.ask(questions)
        for phase in Phase:
            if phase is Phase.WRITES:
                cluster.forget_remote()
            for probe in probes:
                if probe.phase is phase:
                    recorder.run(probe)
    except Exception as error:
        side = f"{binary.path} with max_protocol {max_protocol}" if max_protocol else binary.path
        raise RuntimeError(f"{side} failed at {recorder.current}: {error!r}\n{cluster.logs()}") from error
    finally:
        cluster.stop()
    return recorder.transcript


class Recorder:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.transcript: Transcript = {}
        self.current = "the start"
        # The area that is in its initial state.
        self.clean_area: Area | None = None

    def ask(self, questions: list[Question]) -> None:
        for token, secret in SECRETS.items():
            self.cluster.manage("PUT", "agent/token/dns", {"Token": secret})
            for question in (question for question in questions if question.token == token):
                self.current = f"DNS {question.kind} {question.name} over {question.transport}"
                name = self.cluster.fill(question.name)
                code, content = dns_client.ask(ADDRESSES[CLIENT], name, question.kind, question.transport)
                records = stable_body(self.cluster.anonymize(json.dumps(content)), Detail.VALUES)
                self.transcript[Case("DNS", self.current, token)] = Answer(f"rcode {code}", code == 0, records)
        self.cluster.manage("PUT", "agent/token/dns", {"Token": ""})

    def run(self, probe: Probe) -> None:
        for token, variation in probe.singles:
            self.transcript[case_of(probe, token, variation)] = self.observe(probe, token, [variation])
        for group in probe.groups:
            self.run_group(probe, list(group))
        # The next probe may use another area, and must not depend on which probes preceded it.
        if probe.area and probe.area != self.clean_area and probe.phase is Phase.WRITES:
            probe.area.reset(self.cluster)
            self.clean_area = probe.area

    def run_group(self, probe: Probe, variations: list[str]) -> None:
        """Records an answer for each variation. A single request suffices if none of them has an effect."""
        token = probe.singles[0][0]
        answer = self.observe(probe, token, variations)
        if len(variations) == 1 or answer == self.transcript[case_of(probe, token, "")]:
            self.transcript.update((case_of(probe, token, variation), answer) for variation in variations)
        else:
            middle = len(variations) // 2
            self.run_group(probe, variations[:middle])
            self.run_group(probe, variations[middle:])

    def observe(self, probe: Probe, token: str, variations: list[str]) -> Answer:
        self.current = case_of(probe, token, " ".join(variations)).request
        area = probe.area
        if area and area != self.clean_area:
            area.reset(self.cluster)
            self.clean_area = area
        secret = SECRETS.get(token, token)
        if isinstance(probe.action, Request):
            answer = self.send(probe.action, self.cluster.fill(secret), variations, probe.detail)
        else:
            answer = self.execute(probe, probe.action, self.cluster.fill(secret), variations)
        # If a refused write has an effect, the views of the next successful write show it.
        if area and answer.is_success:
            self.clean_area = None
            effects = (stable_body(self.cluster.anonymize(view), Detail.VALUES) for view in self.read_views(area))
            answer.content["afterwards"] = dict(zip(area.views, effects))
        return answer

    def read_views(self, area: Area) -> list[str]:
        client = self.cluster.http[CLIENT]
        responses = (client.request("GET", self.cluster.fill(view), MANAGEMENT_SECRET) for view in area.views)
        return [response.body.decode() if response.status == 200 else "null" for response in responses]

    def send(self, request: Request, secret: str, variations: list[str], detail: Detail) -> Answer:
        body = request.body
        for variation in variations:
            if variation.startswith("{"):
                body = {**body, **json.loads(variation)}
        encoded = Path("saved.snap").read_bytes() if body == "@snapshot" else self.cluster.encode(body)
        path = self.cluster.fill(with_parameters(request.path, variations))
        response = self.cluster.http[request.node].request(request.method, path, secret, encoded, request.chunks)
        text = self.cluster.anonymize(response.body.decode(errors="replace"))
        if response.status == 405 or (response.status == 404 and "no such endpoint" in text):
            return Answer(f"{response.status} {NO_SUCH_ROUTE}", False, {})
        content: Json = {"headers": stable_headers(response.headers)}
        # The wording of an error may change. Health endpoints and transactions report failures as JSON.
        if response.status < 400 or "json" in response.headers.get("content-type", ""):
            content["body"] = stable_body(text, detail)
        return Answer(http_status(response.status, text), response.status < 400, content)

    def execute(self, probe: Probe, command: Command, secret: str, variations: list[str]) -> Answer:
        line = self.cluster.fill(with_options(command, variations))
        writes_files = probe.area == FILES
        done = self.cluster.binary.run(shlex.split(line), secret, str(OUTPUT) if writes_files else ".")
        content = {"output": stable_body(self.cluster.anonymize(done.stdout), probe.detail)}
        if writes_files and probe.detail is not Detail.STATUS:
            content["files"] = {file.name: "" for file in OUTPUT.iterdir()}
        return Answer(f"exit {done.returncode}", done.returncode == 0, content)
