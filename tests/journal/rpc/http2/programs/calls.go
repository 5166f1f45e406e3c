// Makes gRPC calls with requests and replies that are bytes: tests/journal/rpc/http2/test_programs.py says which.
package main

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

type asked struct {
	Path     string
	Requests [][]byte
	Streams  bool
	Take     int // replies of a stream, after which it is cancelled; 0: all
}

type answered struct {
	Replies  [][]byte          `json:"replies"`
	Status   uint32            `json:"status"`
	Text     string            `json:"text"`
	Trailers map[string][]byte `json:"trailers"`
}

type plain struct{}

func (plain) Marshal(message interface{}) ([]byte, error) { return *message.(*[]byte), nil }

func (plain) Unmarshal(data []byte, message interface{}) error {
	*message.(*[]byte) = append([]byte{}, data...)
	return nil
}

func (plain) Name() string { return "proto" }

func stream(connection *grpc.ClientConn, call asked) (replies [][]byte, trailer metadata.MD, err error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	both := grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	open, err := connection.NewStream(ctx, &both, call.Path)
	if err != nil {
		return nil, nil, err
	}
	for number := range call.Requests {
		if err = open.SendMsg(&call.Requests[number]); err != nil {
			break // the reply says why
		}
	}
	if err = open.CloseSend(); err != nil {
		return nil, nil, err
	}
	for {
		var reply []byte
		if err = open.RecvMsg(&reply); err == io.EOF {
			return replies, open.Trailer(), nil
		} else if err != nil {
			return replies, open.Trailer(), err
		}
		if replies = append(replies, reply); len(replies) == call.Take {
			return replies, nil, nil
		}
	}
}

func main() {
	var calls []asked
	if err := json.NewDecoder(os.Stdin).Decode(&calls); err != nil {
		panic(err)
	}
	connection, err := grpc.Dial(os.Args[1], grpc.WithInsecure(), grpc.WithDefaultCallOptions(grpc.ForceCodec(plain{})))
	if err != nil {
		panic(err)
	}
	all := []answered{}
	for _, call := range calls {
		var replies [][]byte
		var trailer metadata.MD
		if call.Streams {
			replies, trailer, err = stream(connection, call)
		} else {
			var reply []byte
			err = connection.Invoke(context.Background(), call.Path, &call.Requests[0], &reply, grpc.Trailer(&trailer))
			if err == nil {
				replies = [][]byte{reply}
			}
		}
		said := map[string][]byte{}
		for name, values := range trailer {
			said[strings.ToLower(name)] = []byte(values[0])
		}
		all = append(all, answered{replies, uint32(status.Code(err)), status.Convert(err).Message(), said})
	}
	if err := json.NewEncoder(os.Stdout).Encode(all); err != nil {
		panic(err)
	}
}
