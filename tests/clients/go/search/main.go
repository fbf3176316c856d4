// Checks go-redis's search commands in RESP2 and RESP3. See ../../README.md.
package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/redis/go-redis/v9"
)

const documents = 10

var ctx = context.Background()

type check struct {
	client redis.UniversalClient
	index  string
}

func expect(wanted string, values ...any) error {
	if got := strings.TrimSpace(fmt.Sprintln(values...)); got != wanted {
		return fmt.Errorf("got %s instead of %s", got, wanted)
	}
	return nil
}

// vector encodes the point (x, 0).
func vector(x float32) []byte {
	return binary.LittleEndian.AppendUint64(nil, uint64(math.Float32bits(x)))
}

func (c check) prefix() string { return c.index + ":" }

func (c check) create() error {
	hnsw := redis.FTVectorArgs{HNSWOptions: &redis.FTHNSWOptions{Type: "FLOAT32", Dim: 2, DistanceMetric: "L2"}}
	return c.client.FTCreate(ctx, c.index, &redis.FTCreateOptions{OnHash: true, Prefix: []any{c.prefix()}},
		&redis.FieldSchema{FieldName: "color", FieldType: redis.SearchFieldTypeTag},
		&redis.FieldSchema{FieldName: "price", FieldType: redis.SearchFieldTypeNumeric, Sortable: true},
		&redis.FieldSchema{FieldName: "title", FieldType: redis.SearchFieldTypeText},
		&redis.FieldSchema{FieldName: "v", FieldType: redis.SearchFieldTypeVector, VectorArgs: &hnsw},
	).Err()
}

func (c check) write() error {
	colors := []string{"red", "blue"}
	titles := []string{"running shoes", "wool socks", "rain coat"}
	for i := range documents {
		fields := []any{"color", colors[i%2], "price", i, "title", titles[i%3], "v", vector(float32(i))}
		if err := c.client.HSet(ctx, fmt.Sprint(c.prefix(), i), fields...).Err(); err != nil {
			return err
		}
	}
	return nil
}

// search compares the total, and each hit's number and its value of the field that sorts the hits.
func (c check) search(query, field string, options redis.FTSearchOptions, wanted string) error {
	options.SortBy = []redis.FTSearchSortBy{{FieldName: field, Asc: true}}
	result, err := c.client.FTSearchWithArgs(ctx, c.index, query, &options).Result()
	if err != nil {
		return err
	}
	var hits []string
	for _, hit := range result.Docs {
		if options.WithScores && (hit.Score == nil || *hit.Score <= 0) {
			return fmt.Errorf("%s has no score", hit.ID)
		}
		hits = append(hits, strings.TrimPrefix(hit.ID, c.prefix())+"="+hit.Fields[field])
	}
	return expect(wanted, result.Total, hits)
}

func (c check) tag() error {
	return c.search("@color:{blue}", "price", redis.FTSearchOptions{LimitOffset: 1, Limit: 2}, "5 [3=3 5=5]")
}

// number uses FTSearch, which sends no dialect.
func (c check) number() error {
	result, err := c.client.FTSearch(ctx, c.index, "@price:[(3 4]").Result()
	if err != nil {
		return err
	}
	var titles []string
	for _, hit := range result.Docs {
		titles = append(titles, hit.Fields["title"])
	}
	return expect("1 [wool socks]", result.Total, titles)
}

func (c check) text() error {
	return c.search("@title:(run shoe)", "price", redis.FTSearchOptions{WithScores: true}, "4 [0=0 3=3 6=6 9=9]")
}

func (c check) knn() error {
	options := redis.FTSearchOptions{Params: map[string]any{"q": vector(4.5)}, DialectVersion: 2}
	return c.search("(@color:{red})=>[KNN 3 @v $q AS distance]", "distance", options, "3 [4=0.25 6=2.25 2=6.25]")
}

func (c check) aggregate() error {
	sum := redis.FTAggregateReducer{Reducer: redis.SearchSum, Args: []any{"@price"}, As: "sum"}
	result, err := c.client.FTAggregateWithArgs(ctx, c.index, "*", &redis.FTAggregateOptions{
		GroupBy: []redis.FTAggregateGroupBy{{Fields: []any{"@color"}, Reduce: []redis.FTAggregateReducer{sum}}},
		SortBy:  []redis.FTAggregateSortBy{{FieldName: "@sum", Asc: true}},
	}).Result()
	if err != nil {
		return err
	}
	return expect("[{map[color:red sum:20]} {map[color:blue sum:25]}]", result.Rows)
}

// cursor uses Do, because FTAggregateWithArgs and FTCursorRead cannot parse the pair of a page and a cursor ID.
func (c check) cursor() error {
	command := []any{"FT.AGGREGATE", c.index, "*", "SORTBY", 1, "@price", "WITHCURSOR", "COUNT", 4}
	var pages [][]any
	for range documents {
		reply, err := c.client.Do(ctx, command...).Slice()
		if err != nil {
			return err
		}
		pages = append(pages, prices(reply[0]))
		if reply[1] == int64(0) {
			break
		}
		command = []any{"FT.CURSOR", "READ", c.index, reply[1], "COUNT", 4}
	}
	return expect("[[0 1 2 3] [4 5 6 7] [8 9]]", pages)
}

func prices(page any) (values []any) {
	switch page := page.(type) {
	case []any:
		for _, row := range page[1:] {
			values = append(values, row.([]any)[1])
		}
	case map[any]any:
		for _, row := range page["results"].([]any) {
			values = append(values, row.(map[any]any)["extra_attributes"].(map[any]any)["price"])
		}
	}
	return values
}

func (c check) info() error {
	info, err := c.client.FTInfo(ctx, c.index).Result()
	if err != nil {
		return err
	}
	var fields []string
	for _, field := range info.Attributes {
		fields = append(fields, fmt.Sprintf("%s/%s/%t/%d", field.Attribute, field.Type, field.Sortable, field.Dim))
	}
	return errors.Join(
		expect(c.index, info.IndexName),
		expect("HASH ["+c.prefix()+"]", info.IndexDefinition.KeyType, info.IndexDefinition.Prefixes),
		expect("10 0", info.NumDocs, info.HashIndexingFailures),
		expect("[color/TAG/false/0 price/NUMERIC/true/0 title/TEXT/false/0 v/VECTOR/false/2]", fields),
	)
}

func (c check) drop() error {
	before := c.client.FT_List(ctx)
	dropped := c.client.FTDropIndexWithArgs(ctx, c.index, &redis.FTDropIndexOptions{DeleteDocs: true})
	after := c.client.FT_List(ctx)
	exists := c.client.Exists(ctx, c.prefix()+"0")
	if err := errors.Join(before.Err(), dropped.Err(), after.Err(), exists.Err()); err != nil {
		return err
	}
	wasListed := slices.Contains(before.Val(), c.index)
	isListed := slices.Contains(after.Val(), c.index)
	return expect("true false 0", wasListed, isListed, exists.Val())
}

func (c check) run() (failures int) {
	defer c.client.Close()
	step := func(name string, action func() error) {
		if err := action(); err != nil {
			failures++
			fmt.Printf("%s\t%s\tfailed\t%q\n", c.index, name, err)
		} else {
			fmt.Printf("%s\t%s\tdone\n", c.index, name)
		}
	}
	step("create", c.create)
	step("write", c.write)
	step("tag", c.tag)
	step("number", c.number)
	step("text", c.text)
	step("knn", c.knn)
	step("aggregate", c.aggregate)
	step("cursor", c.cursor)
	step("info", c.info)
	step("drop", c.drop)
	return failures
}

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: go-search-check ADDRESS plain|cluster")
		os.Exit(2)
	}
	mode := os.Args[2]
	failures := 0
	for _, protocol := range []int{2, 3} {
		client := redis.NewUniversalClient(&redis.UniversalOptions{
			Addrs:         []string{os.Args[1]},
			IsClusterMode: mode == "cluster",
			Username:      "shop",
			Password:      os.Getenv("CLIENTS_PASSWORD"),
			Protocol:      protocol,
			MaxRetries:    -1,
		})
		failures += check{client, fmt.Sprintf("go-redis/%s/RESP%d", mode, protocol)}.run()
	}
	os.Exit(min(failures, 1))
}
