"""The exceptions that requests raise."""

from __future__ import annotations

from ._values import JSON, decode


class Error(Exception):
    """A failed request.

    `code` is one of the cluster's error codes, or `unreachable`, `certificateRejected`, `lockLost`,
    or `leaseLost`. If `may_have_happened` is true, the write may have been applied, or may yet be.
    Otherwise, it had no effect and never will. `details` is the node's response, if there was one.
    """

    def __init__(
        self, code: str, message: str, may_have_happened: bool = False, details: JSON | None = None
    ) -> None:
        super().__init__(code, message)
        self.code = code
        self.may_have_happened = may_have_happened
        self.details = details or {}

    def __str__(self) -> str:
        outcome = "; the write may have happened" if self.may_have_happened else ""
        return f"{self.args[1]} ({self.code}){outcome}"


class Unavailable(Error):
    """No node completed the request before the timeout."""


class PermissionDenied(Error):
    """A token or certificate was rejected, or the user lacks a rule."""


class ConditionFailed(Error):
    """The key didn't have the revision that the write required."""


class Compacted(Error):
    """The cluster doesn't have the requested revision. List the keys again."""


class LockBusy(Error):
    """Another client held the lock until the wait ended."""


class LockLost(Error):
    """The lock is no longer held, or is about to expire."""


class LeaseLost(Error):
    """The lease no longer exists, or is about to expire."""


_CLASSES: dict[str, type[Error]] = {
    "clientCertificateRequired": PermissionDenied,
    "compacted": Compacted,
    "conditionFailed": ConditionFailed,
    "fenced": LockLost,
    "futureRevision": Compacted,
    "leaseNotFound": LeaseLost,
    "lockBusy": LockBusy,
    "lockNotHeld": LockLost,
    "lockTimedOut": LockBusy,
    "notAuthenticated": PermissionDenied,
    "permissionDenied": PermissionDenied,
    "rateLimited": Unavailable,
}


def response_error(status: int, body: JSON) -> Error:
    """Returns the exception for an error response, which may come from a proxy."""
    body = body if isinstance(body, dict) and isinstance(body.get("error", ""), str) else {}
    code, message = body.get("code", "unreachable"), body.get("error", f"HTTP status {status}")
    if "code" in body and "detail" in body:
        message += ": " + decode(body["detail"]).decode(errors="replace")
    if "hint" in body:
        message += "; " + body["hint"]
    kind = _CLASSES.get(code, Unavailable if status in (408, 502, 503, 504) else Error)
    return kind(code, message, body.get("outcome") != "notExecuted", body)
