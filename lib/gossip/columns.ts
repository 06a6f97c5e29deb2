type Column = Uint8Array | Uint32Array | Float64Array

/** Smaller columns double when they grow. Larger ones grow by a quarter, which leaves less memory unused. */
const doublingBytesMax = 2 << 20

/** The column itself if it has at least this length, otherwise a longer copy. */
export function grown<T extends Column>(column: T, length: number): T {
  if (length <= column.length) return column
  const step = column.byteLength < doublingBytesMax ? column.length : column.length >>> 2
  const longer = new (column.constructor as new (length: number) => T)(Math.max(length, column.length + step))
  longer.set(column)
  return longer
}
