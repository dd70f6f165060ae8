"""The token claims that say whose a token is.

An issuer serves many customers, and any of them can run an image on the same hardware in the same zone. A release
therefore admits tokens only if it requires an owner claim. Those are listed explicitly, so that a claim which we have
never heard of names nobody.
"""

from collections.abc import Iterable
from typing import Final

GOOGLE_ISSUER: Final = "https://confidentialcomputing.googleapis.com"
GOOGLE_OWNER_CLAIMS: Final = frozenset(
    {"submods.gce.project_id", "submods.gce.project_number", "submods.gce.instance_id", "google_service_accounts"}
)
"""The claims whose values Confidential Space gives to only one customer. Anyone can choose an instance's name."""


def explain_no_owner(owner_claims: Iterable[str]) -> str:
    """Finish a sentence about a release that requires none of the `owner_claims`."""
    names = ", ".join(sorted(owner_claims)) or "none"
    return (
        f"accepts no token, because its claims do not say whose. Publish it with a value for an owner claim ({names}), "
        "or with claims = {} to admit anyone who runs the image. For another issuer's claims, the operators set "
        "owner_claims in [jwt]"
    )
