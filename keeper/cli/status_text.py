"""Format the JSON of `/status` for `keeper status`: one sentence per venue, position and chain.

Among its keys, "desks" are the liquidators, and "lanes" the sending accounts. "trouble" is a
current error, "guards" are the guarded accounts, and "filling" describes the policy that fills
cross-chain orders. A guarded account's "says" explains the guard's decision.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import chain_name, count, sentence
from keeper.settings.config import policy_modes_text

E8_PER_UUSD = 100
"""10**-8 USD in a µUSD."""
Row = tuple[str, object]
LABELS = {"finals": "final views stored", "seals": "sealed views stored"}
ACCOUNT_LABELS = {"urgent": "operator (urgent) account", "settlement": "guard (settlement) account"}
"""The names in `keeper wallet`, and in parentheses the roles in the settings."""


def rows(value: Mapping[str, Any]) -> Iterator[Row]:
    """Yield (label, text) rows, and skip empty values."""
    for name, item in value.items():
        match name:
            case "desks":
                for venue in item:
                    from keeper.liquidator.dashboard import venue_summary  # only for a liquidator

                    yield f"venue {venue['venue']}", sentence(venue_summary(venue))
            case "policies":
                yield "policies", policy_modes_text(item)
            case "policy_status":
                yield from ((f"{row['kind']} policy", policy_text(row)) for row in item)
            case "net_uusd":
                if item:
                    yield "net result", f"{truncated_dollars(item)}; see `keeper wallet income`"
            case "guards":
                for account in item:
                    yield "guards", f"{account['account']} at {guard_text(account)}"
            case "chains":
                for chain, chain_status in item.items():
                    yield chain_name(int(chain)), chain_text(chain_status)
            case "lanes":
                for role, address in item.items():
                    yield ACCOUNT_LABELS.get(role, f"{role} account"), address
            case "keccak":
                pass  # the hashing library matters only for benchmarks
            case "phase" if item == "alone":
                yield "phase", "standalone, without a network"
            case "generated" if item:
                yield "first group key", f"{item['group_key']} of epoch {item['epoch']}"
            case "next_committee" if item:
                yield from _next_committee_rows(item)
            case "cut" if item:
                blocks = (
                    f"block {number:,} of {chain_name(int(chain))}"
                    for chain, number in item.items()
                )
                yield "agreed blocks", ", ".join(blocks)
            case "peers" if item:
                linked = sum(peer["connected"] or peer.get("relayed", False) for peer in item)
                peers = count(len(item), "peer")
                yield "peers", f"{linked} of {peers} linked; see `keeper network peers`"
            case "prices":
                text = (
                    f"{market} {truncated_dollars(price // E8_PER_UUSD)}"
                    for market, price in item.items()
                )
                yield "prices", ", ".join(text)
            case "waits":
                pass  # the notes of the health report show them
            case "began" | "sealed_view" if not item:  # "began" is the view at the epoch's start
                pass  # unknown after a restart
            case "reachability":
                yield from [("dial-back", item["text"])] if item["state"] != "unknown" else []
            case "listening" if item:
                yield "announced addresses", _flat_text(item)
            case "accounts":
                yield "accounts", f"{item:,}, including system accounts"
            case "equity_uusd":
                yield "equity", truncated_dollars(item)
            case "filling" if item:
                funds = truncated_dollars(item["rebate_funds_uusd"])
                yield "filling", f"From account {item['account']}, with {funds} for rebates."
                for order, reason in item["unfillable"].items():
                    yield f"order {order[:14]}", f"Cannot be filled: {reason}"
            case "standby" if item:
                yield from _standby_rows(item)
            case "order_auctions":
                pass  # `keeper network auction list` shows them
            case "routing" if item:
                yield from routing_rows(item)
            case _ if item not in (None, "", [], {}):
                yield LABELS.get(name, name.replace("_", " ")), _flat_text(item)


def _standby_rows(standby: Mapping[str, Any]) -> Iterator[Row]:
    """Yield the duties for standby orders, and the inventory for them."""
    if standby["watched"] or standby["inventory"]:
        duties = count(standby["on_duty"], "order")
        yield "standby", f"On duty for {duties}, with the funds of {standby['account']}."
    for row in standby["inventory"]:
        has, needs = (truncated_dollars(row[key]) for key in ("available_uusd", "required_uusd"))
        yield row["name"], f"{has} available, {needs} required for duties"


def _next_committee_rows(committee: Mapping[str, Any]) -> Iterator[Row]:
    """Yield the next committee, and the progress of the ceremony that generates its group key."""
    ceremony = ("ceremony", "key", "missing")
    if selection := {name: item for name, item in committee.items() if name not in ceremony}:
        yield "next committee", _flat_text(selection)
    if committee["key"]:
        text = f"generated: {committee['key']}"
    elif committee["ceremony"]:
        missing = ", ".join(committee["missing"])
        text = "being generated" + (f"; the key ceremony waits for {missing}" if missing else "")
    else:
        text = "not generated; no key ceremony is running"
    yield "next group key", text


def _flat_text(item: object) -> object:
    """Return mappings and lists as text without brackets and quotes."""
    if isinstance(item, dict):
        known = {key.replace("_", " "): value for key, value in item.items() if value is not None}
        return ", ".join(f"{key} {_flat_text(value)}" for key, value in known.items())
    if isinstance(item, bool):
        return "yes" if item else "no"
    if isinstance(item, list):
        return "; ".join(str(_flat_text(value)) for value in item) or "none"
    return item


def routing_rows(routing: Mapping[str, Any]) -> Iterator[Row]:
    """Yield a summary of the routing policy's transfers, and each one in transit or failing."""
    text = f"From account {routing['account']} over {count(routing['lanes'], 'lane')}"
    refused = f", {routing['refused']} refused" if routing["refused"] else ""
    yield "routing", f"{text}{refused}; see `keeper bridge transfers`."
    for shipment in routing["shipments"]:
        if shipment["age_s"] is not None or shipment["trouble"]:
            age = "" if shipment["age_s"] is None else f", {shipment['age_s']:,} s old"
            text = (
                f"{shipment['asset']} from chain {shipment['origin']} to {shipment['destination']}"
            )
            problem = f" {sentence(shipment['trouble'])}" if shipment["trouble"] else ""
            yield (
                f"shipment {shipment['shipment'][:12]}",
                f"{text}: {shipment['state']}{age}.{problem}",
            )


def policy_text(policy: Mapping[str, Any]) -> str:
    """Describe a running policy's state, its code and its results."""
    error = f": {policy['error'].rstrip('.')}" if policy["error"] else ""
    texts = [f"{policy['policy']} is {policy['state']} in {policy['mode']} mode{error}."]
    if policy["code_hash"]:
        checked = "has passed the checks" if policy["checked"] else "is not checked"
        differs = ", and its file has changed since" if policy["source_differs"] else ""
        texts.append(f"Its code {policy['code_hash']} {checked}{differs}.")
    if policy["isolation"]:
        texts.append(f"Its isolation is {policy['isolation']}.")
    results = [count(policy["bids"], "bid"), f"{policy['won']:,} won"] if policy["bids"] else []
    if lost := [f"{n:,} {cause.replace('_', ' ')}" for cause, n in policy["lost"].items() if n]:
        results.append(f"{sum(policy['lost'].values()):,} lost ({', '.join(lost)})")
    if policy["predicted_uusd"] or policy["realised_uusd"]:
        results.append(f"{truncated_dollars(policy['realised_uusd'])} earned")
        results.append(f"{truncated_dollars(policy['predicted_uusd'])} predicted")
    if results:
        texts.append(f"In the last 30 days: {', '.join(results)}.")
    return " ".join(texts)


def guard_text(account: Mapping[str, Any]) -> str:
    """Describe a guarded position's health and the guard's pending ("open") and planned actions."""
    protection = account.get("protection", "protected")
    says = account["says"]
    if protection != "protected":
        says = f"{protection}: {account['reason']}"
    texts = [text for text in (*account["open"], says) if text]
    if account["trouble"] and protection != "unknown":
        texts.append(account["trouble"])
    return f"{account['venue']}: " + " ".join(sentence(text) for text in texts)


def chain_text(chain: Mapping[str, Any]) -> str:
    """Describe how far a chain has been read."""
    if chain["trouble"]:
        return sentence(chain["trouble"])
    final = (
        "no final block yet" if chain["final"] is None else f"final up to block {chain['final']:,}"
    )
    calls = chain.get("calls_a_day")
    return f"Read, {final}" + (f"; {calls:,.0f} calls a day." if calls else ".")
