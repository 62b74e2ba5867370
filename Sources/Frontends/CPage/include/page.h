// Provides access to the dashboard's files in `Assets`, which are embedded in the binary.
#pragma once

#include <stddef.h>

/// Returns the number of files.
size_t roost_page_asset_count(void);

/// Returns the name of a file as a static string. `index` must be less than the number of files.
const char *roost_page_asset_name(size_t index);

/// Returns the contents of a file as a static NUL-terminated string.
const unsigned char *roost_page_asset_text(size_t index);
