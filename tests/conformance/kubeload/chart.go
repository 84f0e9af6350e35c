package main

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"conformance/internal/must"
	"conformance/internal/results"
)

// The rows of the chart. It also shows every row that the first program loses.
var charted = []string{
	"create ops/s", "update ops/s", "update cpu-us", "update p99-ms", "heartbeat ops/s", "lone-update p50-ms", "get ops/s",
	"list-churned p50-ms", "list-stream p50-ms", "count p50-ms", "keys-only p50-ms", "bytes-written MB", "peak-rss MB", "heap MB",
	"disk-after-compaction MB", "restart ms",
}

// draw writes a bar chart of the ratios, on a logarithmic scale.
func draw(table *results.Table, path string) {
	const axis, octave, pitch, top = 390.0, 64.0, 22, 50
	rows := slices.DeleteFunc(slices.Clone(table.Rows), func(row string) bool {
		ratio := table.Ratio(row, 1)
		return math.IsNaN(ratio) || ratio >= 1 && !slices.Contains(charted, row)
	})
	var svg strings.Builder
	bottom := top + pitch*len(rows)
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 %d" font-family="sans-serif" font-size="13">
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="380" y="22" text-anchor="middle" font-size="15">Times better than etcd, with %d pods of %d bytes</text>
`, bottom+10, *podCount, *podSize)
	for power := -1.0; power <= 5; power++ {
		x := axis + octave*power
		fmt.Fprintf(&svg, "<path d=\"M%g %dV%d\" stroke=\"#ddd\"/><text x=\"%g\" y=\"%d\" text-anchor=\"middle\" fill=\"#555\">%g</text>\n",
			x, top-2, bottom, x, top-6, math.Exp2(power))
	}
	for i, row := range rows {
		ratio, y, color := table.Ratio(row, 1), top+pitch*i, "#2b7bba"
		if ratio < 1 {
			color = "#d1495b"
		}
		end := axis + octave*max(-2, min(5, math.Log2(ratio)))
		fmt.Fprintf(&svg, `<text x="250" y="%d" text-anchor="end">%s</text>`, y+15, row)
		fmt.Fprintf(&svg, `<path d="M%g %dH%.0f" stroke="%s" stroke-width="14"/>`, axis, y+11, end, color)
		fmt.Fprintf(&svg, "<text x=\"%.0f\" y=\"%d\">%.2g</text>\n", max(end, axis)+6, y+15, ratio)
	}
	must.Do(os.WriteFile(path, []byte(svg.String()+"</svg>\n"), 0o644))
}
