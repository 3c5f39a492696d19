"""A small shop on the Python package: `shop.py ADDRESS STOP_FILE`. ../applications.py describes its work and its output.

The back office has threads and the blocking client. The front has tasks and the asyncio client.
"""

import asyncio
import itertools
import os
import sys
import time

import ringkv

PRODUCTS = 6
ACTIONS = ["reprice", "price", "visit", "visits", "sell", "sales", "order", "ship"]
numbers = itertools.count(1)
office, front = ringkv.Client(sys.argv[1], rack="a"), ringkv.AsyncClient(sys.argv[1], rack="b")


def back_office(action: str, product: int, number: int) -> int | bytes | None:
    key = f"python:{product}"
    match action:
        case "reprice":
            office.put(key, number)
            return number
        case "visits":
            return office.namespace("visits").get(key)
        case "sales":
            return office.database().get(key)
        case _:
            return int(office.database().call("lmove", f"python:orders:{product}", f"python:shipped:{product}", "left", "right") or 0)


async def act(action: str, product: int, number: int) -> int | bytes | None:
    key = f"python:{product}"
    match action:
        case "price":
            return await front.get(key, level="quorum")
        case "visit":
            return await front.namespace("visits").types().incr(key)
        case "sell":
            async with front.database().transaction() as sale:
                sales, invoices = sale.incr(key), sale.incr(f"python:invoices:{product}")
            assert sales.result() == invoices.result(), "each sale has one invoice"
            return sales.result()
        case "order":
            await front.database().rpush(f"python:orders:{product}", number)
            return number
        case _:
            return await asyncio.to_thread(back_office, action, product, number)


async def work() -> None:
    while not os.path.exists(sys.argv[2]):
        number, began = next(numbers), time.monotonic()
        action, product = ACTIONS[number // 2 % len(ACTIONS)], number // 16 % PRODUCTS
        try:
            value, outcome = int(await act(action, product, number) or 0), "answered"
        except ringkv.UnknownOutcomeError:
            value, outcome = number, "unknown"
        except ringkv.Error as error:
            value, outcome = number, f"refused: {error}"
        print(action, product, began, time.monotonic(), value, outcome, flush=True)
        await asyncio.sleep(0.02)


async def main() -> None:
    await asyncio.gather(*(work() for _ in range(4)))


asyncio.run(main())
