#include "page.h"

// Clang supports #embed in every C dialect, but the extension warning's name varies by version.
#pragma clang diagnostic push
#pragma clang diagnostic ignored "-Wunknown-warning-option"
#pragma clang diagnostic ignored "-Wc23-extensions"
static const unsigned char page[] = {
#embed "page.html"
};
#pragma clang diagnostic pop

const unsigned char *roost_page_start(void) { return page; }

size_t roost_page_byte_count(void) { return sizeof page; }
