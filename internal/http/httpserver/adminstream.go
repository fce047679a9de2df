package httpserver

import (
	"io"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/valyala/fasthttp"
)

// Stream lets an AdminHandler send a body of unknown length; see Exchange.Send.
func Stream(ctx *fasthttp.RequestCtx, write func(io.Writer) error, done func()) {
	exchangeFor(ctx).Send(http1.Chunked, write, done)
}
