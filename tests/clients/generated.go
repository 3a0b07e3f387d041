// Does ordinary jobs with OpenAPI Generator's Go client: generated URL TOKEN
package main

import (
	"context"
	"log"
	"net/http"
	"os"
	"reflect"
	"strconv"
	"time"

	"lictor.test/client/lictor"
)

var (
	client *lictor.APIClient
	ctx    context.Context
)

// must returns the result of a request, and panics if the request has failed.
func must[T any](result T, _ *http.Response, err error) T {
	check(err)
	return result
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func expect[T any](found, wanted T) {
	if !reflect.DeepEqual(found, wanted) {
		log.Panicf("%v instead of %v", found, wanted)
	}
}

// body returns a file with the text, because the client takes bytes only as a file that is not empty.
func body(text string) *os.File {
	check(os.WriteFile("body", []byte(text), 0o600))
	file, err := os.Open("body")
	check(err)
	return file
}

func write(key, value string) lictor.ApiWriteKeyRequest {
	return client.KeysAPI.WriteKey(ctx, key).Body(body(value))
}

func read(key string) *lictor.Entry {
	return must(client.KeysAPI.ReadKey(ctx, key).Execute())[0].Entry
}

func checkAndSet() {
	expect(must(write("app/counter", "1").Cas(0).Execute()), true)
	index := read("app/counter").ModifyIndex
	expect(must(write("app/counter", "2").Cas(index).Execute()), true)
	expect(must(write("app/counter", "3").Cas(index).Execute()), false)
	expect(read("app/counter").GetValue(), "Mg==")
	expect(*must(client.KeysAPI.ReadKey(ctx, "app/").Keys(lictor.TRUE).Execute())[0].String, "app/counter")
}

func lock() {
	const flags = 3304740253564472344
	definition := lictor.SessionDefinition{TTL: lictor.PtrString("60s")}
	create := client.SessionsAPI.CreateSession(ctx).SessionDefinition(definition)
	holder := must(create.Execute()).ID
	other := must(create.Execute()).ID
	text := strconv.Itoa(flags)
	expect(must(write("job/.lock", "owner").Flags(text).Acquire(holder).Execute()), true)
	expect(must(write("job/.lock", "owner").Flags(text).Acquire(other).Execute()), false)
	expect(read("job/.lock").GetSession(), holder)
	expect(read("job/.lock").Flags, flags)
	expect(must(write("job/.lock", "owner").Flags(text).Release(holder).Execute()), true)
}

func watchEvents() {
	list := client.EventsAPI.ListEvents(ctx).Wait("30s")
	events, response, err := list.Execute()
	check(err)
	// From the second round on, the index is a hash.
	for range 3 {
		returned := make(chan struct{})
		go func() {
			events, response, err = list.Index(response.Header.Get("X-Consul-Index")).Execute()
			close(returned)
		}()
		select {
		case <-returned:
			log.Panic("the watch has not blocked")
		case <-time.After(300 * time.Millisecond):
		}
		fired := must(client.EventsAPI.FireEvent(ctx, "deploy").Body(body("v2")).Execute())
		<-returned
		check(err)
		expect(events[len(events)-1].ID, fired.ID)
	}
}

func writeTokenBack() {
	acl := client.AccessControlAPI
	created := must(acl.CreateToken(ctx).TokenDefinition(lictor.TokenDefinition{ExpirationTTL: lictor.PtrString("1h")}).Execute())
	token := must(acl.ReadToken(ctx, created.AccessorID).Execute())
	definition := lictor.TokenDefinition{Description: lictor.PtrString("new"), ExpirationTime: token.ExpirationTime}
	updated := must(acl.UpdateToken(ctx, token.AccessorID).TokenDefinition(definition).Execute())
	expect(updated.Description, "new")
	expect(updated.ExpirationTime, token.ExpirationTime)

	definition.SetExpirationTime(token.ExpirationTime.Add(time.Second))
	_, response, _ := acl.UpdateToken(ctx, token.AccessorID).TokenDefinition(definition).Execute()
	expect(response.StatusCode, http.StatusInternalServerError)
}

func main() {
	configuration := lictor.NewConfiguration()
	configuration.Servers[0].URL = os.Args[1]
	client = lictor.NewAPIClient(configuration)
	ctx = context.WithValue(context.Background(), lictor.ContextAccessToken, os.Args[2])

	checkAndSet()
	lock()
	watchEvents()
	writeTokenBack()
	expect(must(client.ServersAPI.ReadStorage(ctx).Execute()).Quota.Get().Bytes > 0, true)
}
