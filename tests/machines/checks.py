"""What the checks in this folder share."""

# Generous, because the processes may be emulated.
TIMEOUT_SECONDS = 180
PROXY_FLAGS = ["--deadline-ms", "30000"]


class Violation(Exception):
    """Pontoon did not do what a check requires."""


def require(condition: object, violation: str) -> None:
    if not condition:
        raise Violation(violation)
