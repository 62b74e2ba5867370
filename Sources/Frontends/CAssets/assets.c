#include "assets.h"

typedef struct {
  const char *name;
  const unsigned char *text;
} asset;

// Clang lists embedded files as dependencies, so an incremental build notices when one changes.
// It supports #embed in every C dialect, but the extension warning's name varies by version.
#pragma clang diagnostic push
#pragma clang diagnostic ignored "-Wunknown-warning-option"
#pragma clang diagnostic ignored "-Wc23-extensions"
static const asset assets[] = {
  {"openapi.json", (const unsigned char[]){
#embed "Assets/openapi.json" suffix(, 0)
  }},
  {"api.js", (const unsigned char[]){
#embed "Assets/Dashboard/api.js" suffix(, 0)
  }},
  {"base.css", (const unsigned char[]){
#embed "Assets/Dashboard/base.css" suffix(, 0)
  }},
  {"bytes.js", (const unsigned char[]){
#embed "Assets/Dashboard/bytes.js" suffix(, 0)
  }},
  {"charts.js", (const unsigned char[]){
#embed "Assets/Dashboard/charts.js" suffix(, 0)
  }},
  {"cluster.js", (const unsigned char[]){
#embed "Assets/Dashboard/cluster.js" suffix(, 0)
  }},
  {"diff.js", (const unsigned char[]){
#embed "Assets/Dashboard/diff.js" suffix(, 0)
  }},
  {"dom.js", (const unsigned char[]){
#embed "Assets/Dashboard/dom.js" suffix(, 0)
  }},
  {"editor.js", (const unsigned char[]){
#embed "Assets/Dashboard/editor.js" suffix(, 0)
  }},
  {"format.js", (const unsigned char[]){
#embed "Assets/Dashboard/format.js" suffix(, 0)
  }},
  {"history.js", (const unsigned char[]){
#embed "Assets/Dashboard/history.js" suffix(, 0)
  }},
  {"icon.svg", (const unsigned char[]){
#embed "Assets/Dashboard/icon.svg" suffix(, 0)
  }},
  {"index.html", (const unsigned char[]){
#embed "Assets/Dashboard/index.html" suffix(, 0)
  }},
  {"key.js", (const unsigned char[]){
#embed "Assets/Dashboard/key.js" suffix(, 0)
  }},
  {"keys.js", (const unsigned char[]){
#embed "Assets/Dashboard/keys.js" suffix(, 0)
  }},
  {"leases.js", (const unsigned char[]){
#embed "Assets/Dashboard/leases.js" suffix(, 0)
  }},
  {"links.js", (const unsigned char[]){
#embed "Assets/Dashboard/links.js" suffix(, 0)
  }},
  {"live.js", (const unsigned char[]){
#embed "Assets/Dashboard/live.js" suffix(, 0)
  }},
  {"locks.js", (const unsigned char[]){
#embed "Assets/Dashboard/locks.js" suffix(, 0)
  }},
  {"main.js", (const unsigned char[]){
#embed "Assets/Dashboard/main.js" suffix(, 0)
  }},
  {"raft.js", (const unsigned char[]){
#embed "Assets/Dashboard/raft.js" suffix(, 0)
  }},
  {"store.js", (const unsigned char[]){
#embed "Assets/Dashboard/store.js" suffix(, 0)
  }},
  {"table.js", (const unsigned char[]){
#embed "Assets/Dashboard/table.js" suffix(, 0)
  }},
  {"user.js", (const unsigned char[]){
#embed "Assets/Dashboard/user.js" suffix(, 0)
  }},
  {"users.js", (const unsigned char[]){
#embed "Assets/Dashboard/users.js" suffix(, 0)
  }},
  {"views.css", (const unsigned char[]){
#embed "Assets/Dashboard/views.css" suffix(, 0)
  }},
};
#pragma clang diagnostic pop

size_t roost_asset_count(void) { return sizeof assets / sizeof *assets; }

const char *roost_asset_name(size_t index) { return assets[index].name; }

const unsigned char *roost_asset_text(size_t index) { return assets[index].text; }
