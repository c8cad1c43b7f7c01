"""A DBOS workflow with one durable HTTP step. Arguments: its port, the receiver's URL and the database's URL."""

import asyncio
import sys
from typing import Any

from aiohttp import ClientSession, web
from dbos import DBOS, SetWorkflowID

PORT, RECEIVER, DATABASE = sys.argv[1:]


async def main() -> None:
    DBOS(config={"name": "payments", "system_database_url": DATABASE, "enable_otlp": False, "log_level": "WARNING"})
    session = ClientSession()

    async def send(arguments: dict[str, Any]) -> Any:
        async with session.post(RECEIVER, json=arguments, headers={"Idempotency-Key": arguments["order"]}) as response:
            return await response.json()

    async def refund(arguments: dict[str, Any]) -> Any:
        return await step(arguments)

    async def handle(request: Any) -> Any:
        arguments = await request.json()
        with SetWorkflowID(request.headers["Idempotency-Key"]):
            return web.json_response(await workflow(arguments))

    step, workflow = DBOS.step()(send), DBOS.workflow()(refund)
    DBOS.launch()
    runner = web.ServerRunner(web.Server(handle, access_log=None))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", int(PORT)).start()
    await asyncio.Event().wait()


asyncio.run(main())
