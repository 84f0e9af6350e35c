// Package results collects the samples of a benchmark of two programs, and compares them.
package results

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
)

// A Recorder stores one sample of a row.
type Recorder func(row string, value float64)

// Table holds the samples of both programs.
type Table struct {
	Rows    []string
	samples [2]map[string][]float64
}

// Recorder returns the recorder of program 0 or 1.
func (r *Table) Recorder(side int) Recorder {
	if r.samples[side] == nil {
		r.samples[side] = map[string][]float64{}
	}
	return func(row string, value float64) {
		if !slices.Contains(r.Rows, row) {
			r.Rows = append(r.Rows, row)
		}
		r.samples[side][row] = append(r.samples[side][row], value)
		fmt.Fprintf(os.Stderr, "%d %s %.1f\n", side, row, value)
	}
}

// Median returns NaN if there are no samples.
func Median(samples []float64) float64 {
	if len(samples) == 0 {
		return math.NaN()
	}
	sorted := slices.Sorted(slices.Values(samples))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// Ratio returns how many times better the first program is.
func (r *Table) Ratio(row string) float64 {
	ours, theirs := Median(r.samples[0][row]), Median(r.samples[1][row])
	if strings.HasSuffix(row, "/s") && !strings.Contains(row, "cpu-") {
		return ours / theirs
	}
	return theirs / ours
}

// Print writes the medians and the ratio of each row.
func (r *Table) Print() {
	for _, row := range r.Rows {
		line := fmt.Sprintf("%-40s %12.1f %12.1f %8.2f", row, Median(r.samples[0][row]), Median(r.samples[1][row]), r.Ratio(row))
		fmt.Println(strings.TrimRight(strings.ReplaceAll(line, "NaN", "   "), " "))
	}
}
