// Command registrycases uses a schema registry through franz-go's client, and prints what it saw as JSON.
//
//	registrycases URL SUBJECT-PREFIX
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/sr"
)

// versions holds a first schema, a compatible one and an incompatible one.
var versions = map[sr.SchemaType][3]string{
	sr.TypeAvro: {
		`{"type":"record","name":"GoOrder","fields":[{"name":"count","type":"int"}]}`,
		`{"type":"record","name":"GoOrder","fields":[{"name":"count","type":"long"}]}`,
		`{"type":"record","name":"GoOrder","fields":[{"name":"count","type":"string"}]}`,
	},
	sr.TypeJSON: {
		`{"type":"object","properties":{"count":{"type":"integer"}}}`,
		`{"type":"object","properties":{"count":{"type":"number"}}}`,
		`{"type":"object","properties":{"count":{"type":"string"}}}`,
	},
	sr.TypeProtobuf: {
		`syntax = "proto3"; message GoOrder { int32 count = 1; }`,
		`syntax = "proto3"; message GoOrder { int64 count = 1; }`,
		`syntax = "proto3"; message GoOrder { string count = 1; }`,
	},
}

func must[T any](value T, err error) T {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	return value
}

func errorCode(_ any, err error) int {
	var response *sr.ResponseError
	if errors.As(err, &response) {
		return response.ErrorCode
	}
	return 0
}

func exercise(client *sr.Client, subject string, kind sr.SchemaType) map[string]any {
	ctx := context.Background()
	schema := func(index int) sr.Schema { return sr.Schema{Schema: versions[kind][index], Type: kind} }
	first := must(client.CreateSchema(ctx, subject, schema(0)))
	second := must(client.CreateSchema(ctx, subject, schema(1)))
	stored := must(client.SchemaByID(ctx, first.ID))
	seen := map[string]any{
		"versions":   must(client.SubjectVersions(ctx, subject)),
		"same text":  stored.Schema == versions[kind][0] && stored.Type == kind,
		"same id":    must(client.LookupSchema(ctx, subject, schema(0))).ID == first.ID,
		"latest":     must(client.SchemaByVersion(ctx, subject, -1)).ID == second.ID,
		"compatible": must(client.CheckCompatibility(ctx, subject, -1, schema(2))).Is,
		"rejection":  errorCode(client.CreateSchema(ctx, subject, schema(2))),
		"prefix":     must(new(sr.ConfluentHeader).AppendEncode(nil, second.ID, nil)),
	}
	set := client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject)[0]
	must(set.Level, set.Err)
	level := client.Compatibility(ctx, subject)[0]
	seen["level"] = must(level.Level, level.Err).String()
	third := must(client.CreateSchema(ctx, subject, schema(2)))
	must(0, client.DeleteSchema(ctx, subject, third.Version, sr.SoftDelete))
	must(0, client.DeleteSchema(ctx, subject, third.Version, sr.HardDelete))
	seen["deleted"] = errorCode(client.SchemaByID(ctx, third.ID))
	return seen
}

func main() {
	client := must(sr.NewClient(sr.URLs(os.Args[1])))
	seen := map[string]any{}
	for kind := range versions {
		seen[kind.String()] = exercise(client, os.Args[2]+kind.String()+"-value", kind)
	}
	must(0, json.NewEncoder(os.Stdout).Encode(seen))
}
