"""Why a container ended, in the same words for every runtime. Guards import this: it imports nothing."""

OUT_OF_MEMORY = "OutOfMemoryError: Container killed due to memory usage"
