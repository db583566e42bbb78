// The franz-go form of tests/support/job_worker.py, which describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.ShareGroup(os.Args[2]),
		kgo.ConsumeTopics(os.Args[3]),
		kgo.ShareMaxRecords(10),
		kgo.FetchMaxWait(200*time.Millisecond),
	)
	if err != nil {
		log.Fatal(err)
	}
	for {
		fetches := client.PollFetches(context.Background())
		if err := fetches.Err(); err != nil {
			log.Print(err)
		}
		for _, job := range fetches.Records() {
			job.Ack(run(string(job.Value), os.Args[4]))
		}
		if err := client.FlushAcks(context.Background()); err != nil {
			log.Print(err)
		}
	}
}

func run(job, fixed string) kgo.AckStatus {
	kind, number, _ := strings.Cut(job, " ")
	if kind == "slow" {
		time.Sleep(100 * time.Millisecond)
	}
	if _, err := os.Stat(fixed); err != nil {
		switch kind {
		case "invalid":
			return kgo.AckReject
		case "failing":
			return kgo.AckRelease
		case "fatal":
			os.Exit(1)
		}
	}
	fmt.Println("done", number)
	return kgo.AckAccept
}
