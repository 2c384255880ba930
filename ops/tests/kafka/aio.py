"""Produces ten records with aiokafka, consumes ten in a group, prints them and commits.

Arguments: the brokers, and the name of the topic and the group.
"""

import asyncio
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer


async def main(brokers, name):
    async with AIOKafkaProducer(bootstrap_servers=brokers, enable_idempotence=True) as producer:
        for number in range(10):
            await producer.send_and_wait(name, b"%d" % number)
    async with AIOKafkaConsumer(
        name, bootstrap_servers=brokers, group_id=name, auto_offset_reset="earliest", enable_auto_commit=False
    ) as consumer:
        for _ in range(10):
            record = await consumer.getone()
            print(record.offset, record.value.decode())
        await consumer.commit()


asyncio.run(main(*sys.argv[1:]))
