package command

import (
	"fmt"
	"os"
	"path/filepath"
)

// imageDataDirEnv holds the value that our container image gives DENGINE_DATA_DIR, so that we can
// tell it from a value that the user or dengine-up chose.
const imageDataDirEnv = "DENGINE_IMAGE_DATA_DIR"

// checkImageDataDir returns an error if the image and the config file name different data
// directories. We can't tell which is on a volume, and the other is deleted with the container.
//
// If only the image's directory belongs to a node, the choice is clear and there is no error.
func (c *config) checkImageDataDir() error {
	inFile, overridden := c.set.OverriddenByEnv("data-dir")
	inImage := os.Getenv(imageDataDirEnv)
	if !overridden || inFile == "" || c.node.DataDir != inImage {
		return nil
	}
	if isSameDir(inFile, inImage) || (isDataDir(inImage) && !isDataDir(inFile)) {
		return nil
	}
	return fmt.Errorf("data_dir is %s in the config file, but the container image sets DENGINE_DATA_DIR to %s; "+
		"set that variable to %[1]s if the node's volume is mounted there, or else remove data_dir", inFile, inImage)
}

// isSameDir reports whether two paths lead to the same directory, which need not exist yet.
func isSameDir(a, b string) bool {
	infoA, _ := os.Stat(a) // on error, SameFile returns false
	infoB, _ := os.Stat(b)
	absA, errA := filepath.Abs(a)
	absB, errB := filepath.Abs(b)
	return os.SameFile(infoA, infoB) || (errA == nil && errB == nil && absA == absB)
}
