// Command sarama produces ten records, consumes ten in a group, prints them and commits.
// Its arguments are the brokers, the name of the topic and the group, and Sarama's Version setting.
// This release of Sarama commits with OffsetCommit v1, whatever that setting is.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/Shopify/sarama"
)

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

// ConsumeClaim ends the session when it returns, which commits the marked offsets.
func (printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for range 10 {
		message := <-claim.Messages()
		fmt.Printf("%d %s\n", message.Offset, message.Value)
		session.MarkMessage(message, "")
	}
	return nil
}

func main() {
	brokers, name := strings.Split(os.Args[1], ","), os.Args[2]
	version, err := sarama.ParseKafkaVersion(os.Args[3])
	ok(err)
	config := sarama.NewConfig()
	config.Version = version
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest

	producer, err := sarama.NewSyncProducer(brokers, config)
	ok(err)
	for number := range 10 {
		value := sarama.StringEncoder(strconv.Itoa(number))
		_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: name, Value: value})
		ok(err)
	}
	ok(producer.Close())

	group, err := sarama.NewConsumerGroup(brokers, name, config)
	ok(err)
	ok(group.Consume(context.Background(), []string{name}, printer{}))
	ok(group.Close())
}

func ok(err error) {
	if err != nil {
		log.Panic(err)
	}
}
