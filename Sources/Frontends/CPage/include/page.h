// Provides access to the dashboard (`page.html`), which is embedded in the binary.
#pragma once

#include <stddef.h>

/// Returns a pointer to the page's bytes, which is valid for the lifetime of the process.
const unsigned char *roost_page_start(void);

/// Returns the size of the page in bytes.
size_t roost_page_byte_count(void);
