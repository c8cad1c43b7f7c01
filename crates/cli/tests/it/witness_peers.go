// Verifies an export's checkpoint and inclusion proofs, and the node's tiles, with Go's sumdb packages.
//
// Arguments: the log's key, the node's URL and the export. It shares no code with the product.
package main

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"reflect"
	"strconv"
	"strings"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type tiles struct{}

func (tiles) Height() int                     { return 8 }
func (tiles) SaveTiles([]tlog.Tile, [][]byte) {}

func (tiles) ReadTiles(wanted []tlog.Tile) (data [][]byte, _ error) {
	for _, tile := range wanted {
		path := strings.Replace(tile.Path(), "tile/8/", "/api/v1/checkpoints/tile/", 1)
		request := must(http.NewRequest("GET", os.Args[2]+path, nil))
		request.Header.Set("X-API-Key", os.Getenv("API_KEY"))
		data = append(data, must(io.ReadAll(must(http.DefaultClient.Do(request)).Body)))
	}
	return data, nil
}

// The entry of a commitment, as the manual defines it. Marshal sorts the members.
func entry(commitment map[string]any, position int64) []byte {
	ids := strings.ReplaceAll(commitment["tenant_id"].(string)+commitment["store_id"].(string), "-", "")
	tag := sha256.Sum256(append([]byte("BOWLINE_LOG_STREAM_V1"), must(hex.DecodeString(ids))...))
	statement := map[string]any{"commitment": map[string]any{"chain_position": position, "commitment": commitment}}
	hash := sha256.Sum256(append([]byte("BOWLINE_LOG_ENTRY_V1"), must(json.Marshal(statement))...))
	return append(tag[:], hash[:]...)
}

func main() {
	var tree tlog.Tree
	var commitment map[string]any
	count := 0
	for decoder := json.NewDecoder(must(os.Open(os.Args[3]))); decoder.More(); {
		var line struct {
			Checkpoint *struct{ Note string }
			Commitment map[string]any
			Inclusion  *struct {
				Position int64 `json:"chain_position"`
				Index    int64
				Path     tlog.RecordProof
			}
		}
		must(0, decoder.Decode(&line))
		if line.Checkpoint != nil {
			signed := must(note.Open([]byte(line.Checkpoint.Note), note.VerifierList(must(note.NewVerifier(os.Args[1])))))
			text := strings.Split(signed.Text, "\n")
			tree = tlog.Tree{N: must(strconv.ParseInt(text[1], 10, 64)), Hash: must(tlog.ParseHash(text[2]))}
		} else if line.Commitment != nil {
			commitment = line.Commitment
		} else if proof := line.Inclusion; proof != nil {
			leaf := tlog.RecordHash(entry(commitment, proof.Position))
			must(0, tlog.CheckRecord(proof.Path, tree.N, tree.Hash, proof.Index, leaf))
			if count%65 == 0 && !reflect.DeepEqual(must(tlog.ProveRecord(tree.N, proof.Index, tlog.TileHashReader(tree, tiles{}))), proof.Path) {
				panic("the tiles give another proof")
			}
			count++
		}
	}
	fmt.Println(count, "inclusions verified")
}
