"""A client for Roost, a distributed key-value store and lock service.

    with roost.Client() as client, client.lock("report") as lock:
        client.put("reports/latest", build_report(), lock=lock)

Keys and values may be passed as strings or bytes, and are returned as bytes. Durations are
seconds or `timedelta` objects.
"""

from ._client import Client as Client
from ._errors import Compacted as Compacted
from ._errors import ConditionFailed as ConditionFailed
from ._errors import Error as Error
from ._errors import LeaseLost as LeaseLost
from ._errors import LockBusy as LockBusy
from ._errors import LockLost as LockLost
from ._errors import PermissionDenied as PermissionDenied
from ._errors import Unavailable as Unavailable
from ._grants import Lease as Lease
from ._grants import Lock as Lock
from ._grants import Registration as Registration
from ._transactions import If as If
from ._transactions import Op as Op
from ._transactions import OpResult as OpResult
from ._transactions import TransactionResult as TransactionResult
from ._values import Change as Change
from ._values import Entry as Entry
from ._values import Listing as Listing
from ._watches import Mirror as Mirror

__version__ = "1.0.0"
