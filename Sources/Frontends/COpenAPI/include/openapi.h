// Provides access to the OpenAPI document (`openapi.json`), which is embedded in the binary.
#pragma once

#include <stddef.h>

/// Returns a pointer to the document's bytes, which is valid for the lifetime of the process.
const unsigned char *roost_openapi_start(void);

/// Returns the size of the document in bytes.
size_t roost_openapi_byte_count(void);
