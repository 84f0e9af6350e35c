// Package results collects the samples of a benchmark, and compares the first program with the others.
package results

import (
	"fmt"
	"iter"
	"math"
	"os"
	"slices"
	"strings"
)

// A Recorder stores one sample of a row.
type Recorder func(row string, value float64)

// Table holds the samples of this build, etcd and the previous release, in that order.
type Table struct {
	Rows    []string
	samples [3]map[string][]float64
}

// Rotated yields the programs with their sides. Each round begins with another one, since a run also pays for what the one before
// it has left to the kernel and the disk.
func Rotated(programs []string, round int) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for i := range programs {
			if side := (round + i) % len(programs); !yield(side, programs[side]) {
				return
			}
		}
	}
}

// Recorder returns the recorder of program 0, 1 or 2.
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

// Ratio returns how many times better the first program is than the other.
func (r *Table) Ratio(row string, other int) float64 {
	ours, theirs := Median(r.samples[0][row]), Median(r.samples[other][row])
	if strings.HasSuffix(row, "/s") && !strings.Contains(row, "cpu-") {
		return ours / theirs
	}
	return theirs / ours
}

// Print writes the medians of each row, and after each but the first, the ratio to it.
func (r *Table) Print() {
	for _, row := range r.Rows {
		line := fmt.Sprintf("%-40s %12.1f", row, Median(r.samples[0][row]))
		for other := 1; other < len(r.samples); other++ {
			line += fmt.Sprintf(" %12.1f %8.2f", Median(r.samples[other][row]), r.Ratio(row, other))
		}
		if r.Ratio(row, 2) < 1/1.1 {
			line += "  worse than the previous release"
		}
		fmt.Println(strings.TrimRight(strings.ReplaceAll(line, "NaN", "   "), " "))
	}
}
