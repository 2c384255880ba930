// Produces ten records, consumes ten in a group, prints them and commits.
// Arguments: the brokers, and the name of the topic and the group.
import { argv, stdout } from "node:process";
import kafkajs from "kafkajs";

const [brokers, topic] = argv.slice(2);
const kafka = new kafkajs.Kafka({ brokers: brokers.split(","), logLevel: kafkajs.logLevel.NOTHING });

const producer = kafka.producer({ idempotent: true });
await producer.connect();
const messages = Array.from({ length: 10 }, (_, number) => ({ value: String(number) }));
await producer.send({ topic, messages, compression: kafkajs.CompressionTypes.GZIP });
await producer.disconnect();

const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 });
await consumer.connect();
await consumer.subscribe({ topic, fromBeginning: true });
let remaining = messages.length;
const last = await new Promise((resolve, reject) => {
  const eachMessage = async ({ message }) => {
    stdout.write(`${message.offset} ${message.value}\n`);
    if (--remaining === 0) resolve(Number(message.offset));
  };
  consumer.run({ autoCommit: false, eachMessage }).catch(reject);
});
await consumer.commitOffsets([{ topic, partition: 0, offset: String(last + 1) }]);
await consumer.disconnect();
