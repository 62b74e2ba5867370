# Converts help text to the body of a manual page. Unindented lines form paragraphs, and usage lines
# and indented lines keep their layout. A line such as "## NAME" starts a section.
{
  gsub(/\\/, "\\e")
  gsub(/-/, "\\-")
  gsub(/'/, "\\(aq")
  isLiteral = /^( |usage:)/
  if (isLiteral != wasLiteral) print isLiteral ? ".nf" : ".fi"
  wasLiteral = isLiteral
}
/^$/ { print ".PP"; next }
/^## / { print ".SH " toupper(substr($0, 4)); next }
{ print "\\&" $0 }
