// Provides access to the dashboard and the OpenAPI document, which are embedded in the binary.
#pragma once

#include <stddef.h>

/// Returns the number of files.
size_t roost_asset_count(void);

/// Returns the name of a file as a static string. `index` must be less than the number of files.
const char *roost_asset_name(size_t index);

/// Returns the contents of a file as a static NUL-terminated string.
const unsigned char *roost_asset_text(size_t index);
