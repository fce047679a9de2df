package command_test

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/nodetest"
)

// In key order, the oversized item always comes after the first batch.
func TestImportWritesNothingIfAnItemIsTooLarge(t *testing.T) {
	c := nodetest.Start(t, nil)
	small := jsonKeys("a/", 1500)
	large := strings.Repeat("x", 1400_000)
	largeValue := `{"key":"z","value":"` + large + `"}`
	expired := `{"key":"y","value":"x` + large + `","expires":"` + time.Now().Add(-time.Hour).Format(time.RFC3339) + `"}`

	startWithInput(t, c.URL, small+largeValue, "kv", "import").wantExit(1, importSummary(0, 0, 0))
	startWithInput(t, c.URL, small+largeValue+expired, "kv", "import").wantExit(1, importSummary(0, 0, 1))
	startWithInput(t, c.URL, small+`{"key":"`+large[:5000]+`","value":""}`, "kv", "import").wantExit(1, "")
	wantItems(t, c, "")

	// The value's size only matters if it would be written.
	start(t, c.URL, "kv", "put", "z", "kept").wantExit(0, "")
	startWithInput(t, c.URL, small+largeValue, "kv", "import", "--overwrite").wantExit(1, importSummary(0, 0, 0))
	startWithInput(t, c.URL, small+largeValue, "kv", "import").wantExit(0, importSummary(1500, 1, 0))
	wantItems(t, c, "z", client.Item{Key: "z", Value: "kept"})
}
