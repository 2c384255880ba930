// Command franz administers a topic, produces to it and consumes it in a group with franz-go.
// Its argument is a comma-separated list of three brokers. It panics at the first wrong answer.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	topic      = "franz"
	group      = "franz"
	partitions = 3
	// Records for each partition in one call of produce.
	count = 500
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	admin := kadm.NewClient(connect())
	defer admin.Close()

	id := create(ctx, admin)
	codecs := []kgo.CompressionCodec{kgo.SnappyCompression(), kgo.ZstdCompression()}
	for round, codec := range codecs {
		produce(ctx, codec, round*count)
		// The second member starts at the offsets that the first one committed, with the other protocol.
		consume(ctx, admin, round*count, round == 0)
	}
	inspect(ctx, admin, int64(len(codecs)*count))
	transact(ctx, admin)

	ok(must(admin.DeleteGroup(ctx, group)).Err)
	ok(must(admin.DeleteTopic(ctx, topic)).Err)
	equal("a recreated topic keeps its id", create(ctx, admin) == id, false)
}

func connect(options ...kgo.Opt) *kgo.Client {
	seeds := kgo.SeedBrokers(strings.Split(os.Args[1], ",")...)
	return must(kgo.NewClient(append(options, seeds, kgo.MetadataMinAge(100*time.Millisecond))...))
}

func create(ctx context.Context, admin *kadm.Client) kadm.TopicID {
	settings := map[string]*string{"retention.ms": new("3600000")}
	created := must(admin.CreateTopic(ctx, partitions-1, 3, settings, topic))
	equal("replicas", created.ReplicationFactor, 3)
	_, err := admin.CreateTopic(ctx, 1, 1, nil, topic)
	equal("a second creation is refused", errors.Is(err, kerr.TopicAlreadyExists), true)
	ok(must(admin.UpdatePartitions(ctx, partitions, topic)).Error())
	return created.ID
}

// produce writes the numbers from first on to every partition, idempotently.
func produce(ctx context.Context, codec kgo.CompressionCodec, first int) {
	producer := connect(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(codec),
		kgo.ProducerBatchMaxBytes(1024))
	defer producer.Close()
	var records []*kgo.Record
	for number := first; number < first+count; number++ {
		for partition := range int32(partitions) {
			records = append(records, &kgo.Record{Topic: topic, Partition: partition, Value: []byte(strconv.Itoa(number))})
		}
	}
	ok(producer.ProduceSync(ctx, records...).FirstErr())
	for _, record := range records {
		equal("acknowledged offset", strconv.FormatInt(record.Offset, 10), string(record.Value))
		equal("the producer has an id", record.ProducerID >= 0, true)
	}
}

// consume expects the numbers from first on in every partition, and commits.
func consume(ctx context.Context, admin *kadm.Client, first int, usesConsumerProtocol bool) {
	options := []kgo.Opt{kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit(),
		kgo.FetchMaxWait(100 * time.Millisecond)}
	if usesConsumerProtocol {
		options = append(options, kgo.ServerSideBalancer())
	}
	consumer := connect(options...)
	defer consumer.Close()
	var seen [partitions]int
	for total := 0; total < partitions*count; {
		fetches := consumer.PollFetches(ctx)
		ok(fetches.Err())
		for _, record := range fetches.Records() {
			equal("value", string(record.Value), strconv.Itoa(first+seen[record.Partition]))
			seen[record.Partition]++
			total++
		}
	}
	ok(consumer.CommitUncommittedOffsets(ctx))
	described := must(admin.DescribeConsumerGroups(ctx, group))[group]
	equal("the group has the consumer protocol", len(described.Members) == 1, usesConsumerProtocol)
}

// transact aborts and commits, and expects an epoch for each transaction.
func transact(ctx context.Context, admin *kadm.Client) {
	producer := connect(kgo.TransactionalID("franz"), kgo.DefaultProduceTopic(topic))
	defer producer.Close()
	// It learns of the feature from a broker.
	ok(producer.Ping(ctx))
	for epoch, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit, kgo.TryCommit} {
		ok(producer.BeginTransaction())
		record := must(producer.ProduceSync(ctx, kgo.StringRecord("x")).First())
		equal("epoch", int(record.ProducerEpoch), epoch)
		ok(producer.EndTransaction(ctx, end))
	}
	equal("state", must(admin.DescribeTransactions(ctx, "franz"))["franz"].State, "CompleteCommit")
}

func inspect(ctx context.Context, admin *kadm.Client, end int64) {
	lag := must(admin.Lag(ctx, group))[group]
	ok(lag.Error())
	equal("state", lag.State, "Empty")
	for partition := range int32(partitions) {
		equal("committed offset", lag.Lag[topic][partition].Commit.At, end)
		equal("end offset", lag.Lag[topic][partition].End.Offset, end)
	}

	var before kadm.Offsets
	before.AddOffset(topic, 0, 7, -1)
	ok(must(admin.DeleteRecords(ctx, before)).Error())
	equal("start offset", must(admin.ListStartOffsets(ctx, topic))[topic][0].Offset, 7)

	change := []kadm.AlterConfig{{Name: "segment.ms", Value: new("600000")}}
	ok(must(admin.AlterTopicConfigs(ctx, change, topic))[0].Err)
	settings := map[string]string{}
	for _, setting := range must(admin.DescribeTopicConfigs(ctx, topic))[0].Configs {
		settings[setting.Key] = setting.MaybeValue()
	}
	equal("retention.ms", settings["retention.ms"], "3600000")
	equal("segment.ms", settings["segment.ms"], "600000")

	replicas := 0
	for _, dirs := range must(admin.DescribeAllLogDirs(ctx, nil)) {
		dirs.Each(func(dir kadm.DescribedLogDir) { replicas += len(dir.Topics[topic]) })
	}
	equal("replicas in the log directories", replicas, 3*partitions)
}

func equal[T comparable](what string, got, want T) {
	if got != want {
		log.Panicf("%s: got %v, want %v", what, got, want)
	}
}

func ok(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	ok(err)
	return value
}
