package client

import (
	"reflect"
	"testing"
	"unicode/utf8"
)

// ScansPage reports whether the shortcut can decode the data of an event.
func ScansPage(data []byte) bool {
	_, ok := new(pageScanner).scan(data)
	return ok
}

func FuzzPageScannerAgreesWithJSON(f *testing.F) {
	for _, item := range []string{
		``,
		`{"key":"a","found":false},{"key":"b\\","found":false}`,
		`{"key":"a","found":true,"value":"\"\\\b\f\n\r\t\u0000\u2028é","etag":"\"7\"","writes":1,"ttl":"9.5s"}`,
		`{"key_base64":"/w==","found":true,"value_base64":"/g==","etag":"\"7\"","writes":1}`,
		`{"key":"\ud83d\ude00\/","found":false}`,
		`{"key":"a","found":true,"value":"","etag":"\"0\"","writes":1}`,
		`{"key":"a\u00`,
	} {
		f.Add([]byte(`{"items":[` + item + `],"since":"s","more":false}`))
		f.Add([]byte(`{"items":[` + item + `],"since":"s","more":true,"reset":true}`))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		got, ok := new(pageScanner).scan(data)
		want, err := unmarshalEventPage(data)
		if ok && err == nil && utf8.Valid(data) && !reflect.DeepEqual(got, want) {
			t.Errorf("scanned %s as %+v, want %+v", data, got, want)
		}
	})
}
