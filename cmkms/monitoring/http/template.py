"""Load an HTML template that escapes all text, with a Content Security Policy that admits only its own content."""

import re
from base64 import b64encode
from functools import cache
from hashlib import sha256
from pathlib import Path

from jinja2 import Environment, StrictUndefined, Template


@cache
def load_template(path: Path) -> tuple[Template, dict[str, str]]:
    """Return a page's template, and the security headers that restrict the page to its own content."""
    source = path.read_text(encoding="utf-8")
    style, script = (_digest(source, tag) for tag in ("style", "script"))
    headers = {
        "content-security-policy": f"default-src 'none'; style-src {style}; script-src {script}; connect-src 'self'; "
        "img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        "referrer-policy": "no-referrer",
    }
    return Environment(autoescape=True, undefined=StrictUndefined, trim_blocks=True).from_string(source), headers


def _digest(source: str, tag: str) -> str:
    """Return the hash of an element's contents, for use in the Content-Security-Policy header."""
    found = re.search(rf"<{tag}>(.*?)</{tag}>", source, re.DOTALL)
    return f"'sha256-{b64encode(sha256(found[1].encode()).digest()).decode()}'" if found else "'none'"
