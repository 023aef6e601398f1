package main

import (
	"fmt"
	"io"
	"log"
	"os"
)

// Runs for each request. The body is on stdin, and what this prints is the response.
func main() {
	body, err := io.ReadAll(os.Stdin)
	if err != nil {
		log.Fatal(err)
	}
	name := string(body)
	if name == "" {
		name = "world"
	}
	fmt.Printf("Hello, %s!\n", name)
}
