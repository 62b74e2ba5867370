// The page that a node serves to browsers: the file `page.html` as bytes of the program.
#pragma once

#include <stddef.h>

/// Where the page lies; it is there as long as the program runs.
const unsigned char *roost_page_start(void);

/// How many bytes it has.
size_t roost_page_byte_count(void);
