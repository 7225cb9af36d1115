"""Sets up single sign-on, and logs Ada in before the snapshot and Grace after it."""

from .cluster import ROOT, Cluster
from .identity_provider import (
    CLIENT_ID,
    CLIENT_SECRET,
    ISSUER,
    log_in,
    running_provider,
)


def before_snapshot(cluster: Cluster) -> None:
    with running_provider():
        cluster.run(f"sso set --issuer {ISSUER} --client-id {CLIENT_ID} --client-secret-stdin", stdin=CLIENT_SECRET)
    cluster.run("sso map ml --role submitter --project data")
    save_login(cluster, "ada", "ml")


def after_snapshot(cluster: Cluster) -> None:
    cluster.run("sso map audit --role viewer --project data")
    save_login(cluster, "grace", "audit")


def save_login(cluster: Cluster, name: str, group: str) -> None:
    token = log_in(str(ROOT / "runyard"), cluster.address, str(ROOT / "ca.pem"), f"subject-{name}", name, group)
    (ROOT / "logins").mkdir(exist_ok=True)
    (ROOT / "logins" / name).write_text(token)
