"""No message repeats an enormous piece of input, wherever it came from."""

import json
import tempfile

import pytest

from cmkms.config.shortening import shorten
from cmkms.monitoring.logs import Log, configure_logging
from cmkms.secrets.key_files import open_development_key
from judge.signer_process import CMKMS
from tests.support.fork_server import launch

TEXTS = {"word": "k" * 20_000, "words": "k " * 10_000, "lines": "k\n" * 10_000, "controls": "\x1b" * 10_000}
FILES = {
    "key": "{text} = 1",
    "developer": "[developers]\n{text} = 1",
}
FILES_WITH_RELEASES = {
    "path": "releases = {text}",
    "notice": '[[release]]\napp_id = "a"\nimage_digest = {text}\nsignature = "x"',
}
every_text = pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)


def printed_by(*words):
    with tempfile.TemporaryFile() as out:
        launch(CMKMS, [*map(str, words)], out, out, skips_teardown=True).wait()
        out.seek(0)
        return out.read().decode()


@every_text
@pytest.mark.parametrize("content", FILES.values(), ids=FILES)
def test_text_from_a_file_is_shortened(content, text, tmp_path):
    (config := tmp_path / "kms.toml").write_text(content.format(text=json.dumps(text)))
    printed = printed_by("kms-server", "check", "--config", config)
    assert ("…" in printed, "Traceback" in printed, len(printed) < 3000) == (True, False, True)


@every_text
@pytest.mark.parametrize("content", FILES_WITH_RELEASES.values(), ids=FILES_WITH_RELEASES)
def test_text_from_a_release_is_shortened(content, text, tmp_path):
    server = '[[operator]]\nid = 1\nurl = "http://127.0.0.1:1"'
    (config := tmp_path / "kms.toml").write_text(f"{content.format(text=json.dumps(text))}\n{server}")
    open_development_key(config)
    printed = printed_by("kms-client", "migrate", config, "--key-file", *tmp_path.glob("*.pem"))
    assert ("…" in printed, "Traceback" in printed, len(printed) < 3000) == (True, False, True)


@every_text
@pytest.mark.parametrize("words", ["{}", "--{}", "status --{}", "status --output={}", "import {}", "explain {}"])
def test_text_from_the_command_line_is_shortened(words, text):
    printed = printed_by(*(word.format(text) for word in words.split()))
    assert ("…" in printed, "Traceback" in printed, len(printed) < 3000) == (True, False, True)


@every_text
def test_text_in_place_of_a_number_is_refused_briefly(text):
    printed = printed_by("status", f"--watch={text}")
    assert ("expected a number" in printed, "Traceback" in printed, len(printed) < 3000) == (True, False, True)


@every_text
def test_log_line_stays_valid_json(text, capfd):
    configure_logging("info", "json")
    Log().error("invalid file", reason=f"kms.toml: {text}: unknown key")
    assert json.loads(capfd.readouterr().err)["reason"].endswith(": unknown key")


def test_long_command_is_left_intact():
    lines = " ".join(f"kms-{number}=signer-{number}.eu-central-1.example.com:9430#{'5f' * 32}" for number in range(9))
    assert shorten(f"run `cmkms cluster add {lines}`").endswith(f"{lines}`")
