import type { ComponentChildren } from 'preact'
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { Text } from './text.js'

/** A column of a list. */
export interface Column<Row> {
  readonly id: string
  readonly title: string
  readonly cell: (row: Row) => ComponentChildren
  /** Returns the value to sort a row by. It is `remote` if the peer sorts, and undefined if nothing does. */
  readonly sortBy?: ((row: Row) => number | string) | 'remote'
}

/** Props for a {@link List}. */
export interface ListProps<Row> {
  readonly label: string
  readonly columns: readonly Column<Row>[]
  readonly rows: readonly Row[]
  readonly getKey: (row: Row) => string
  /** Returns the text of a row that is a note, which spans all columns. */
  readonly getNote?: (row: Row) => string | undefined
  /** The text to show when there are no rows other than notes. */
  readonly empty: string
  /** The CSS class that sets the column widths. */
  readonly className: string
  readonly selectedKey?: string | undefined
  readonly onSelect?: (row: Row) => void
  readonly sorting?: Sorting
  readonly onSort?: (sorting: Sorting) => void
}

/** The column that a list is sorted by, and the direction. */
export interface Sorting {
  readonly id: string
  readonly isDescending: boolean
}

/** The row height in pixels, which must match style.css. */
const rowHeight = 28
/** Number of extra rows rendered above and below the visible ones, so that scrolling doesn't reveal a gap. */
const overscanRows = 6

/** A virtualized table. Only the visible rows are in the DOM, so it can be any length. */
export function List<Row>(props: ListProps<Row>) {
  const { label, columns, rows, getKey, getNote, empty, className, selectedKey, onSelect, sorting, onSort } = props
  const scroller = useRef<HTMLDivElement>(null)
  const [top, setTop] = useState(0)
  const [height, setHeight] = useState(600)
  useLayoutEffect(() => {
    const { current } = scroller
    if (!current) return undefined
    const observer = new ResizeObserver(() => setHeight(current.clientHeight))
    observer.observe(current)
    return () => observer.disconnect()
  }, [])
  const first = Math.max(0, Math.min(Math.floor(top / rowHeight) - overscanRows, rows.length - 1))
  const shown = rows.slice(first, first + Math.ceil(height / rowHeight) + 2 * overscanRows)
  const at = selectedKey === undefined ? -1 : rows.findIndex((row) => getKey(row) === selectedKey)

  const step = (event: KeyboardEvent): void => {
    const by = event.key === 'ArrowDown' ? 1 : event.key === 'ArrowUp' ? -1 : 0
    const next = rows[at < 0 ? 0 : at + by]
    if (by === 0 || !onSelect || !next) return
    event.preventDefault()
    onSelect(next)
  }
  useEffect(() => {
    const { current } = scroller
    if (!current || at < 0) return
    const [from, to] = [at * rowHeight, (at + 2) * rowHeight]
    if (from < current.scrollTop) current.scrollTop = from
    else if (to > current.scrollTop + current.clientHeight) current.scrollTop = to - current.clientHeight
  }, [at])

  return (
    <div
      class={`list ${className}`}
      ref={scroller}
      tabIndex={0}
      role="region"
      aria-label={label}
      onKeyDown={step}
      onScroll={({ currentTarget }) => setTop(currentTarget.scrollTop)}
    >
      <div role="table" aria-label={label} aria-rowcount={rows.length + 1}>
        <div class="row head" role="row" aria-rowindex={1}>
          {columns.map((column) => (
            <HeaderCell key={column.id} {...{ column, sorting, onSort }} />
          ))}
        </div>
        <div class="body" role="rowgroup" style={{ height: `${rows.length * rowHeight}px` }}>
          {shown.map((row, i) => {
            const key = getKey(row)
            const note = getNote?.(row)
            return (
              <div
                key={key}
                class={`row${key === selectedKey ? ' chosen' : ''}`}
                role="row"
                aria-rowindex={first + i + 2}
                style={{ transform: `translateY(${(first + i) * rowHeight}px)` }}
                onClick={onSelect && (() => onSelect(row))}
              >
                {note !== undefined ? (
                  <div role="cell" class="cell gap">
                    <Text of={note} />
                  </div>
                ) : (
                  columns.map(({ id, cell }) => (
                    <div key={id} role="cell" class={`cell c-${id}`}>
                      {cell(row)}
                    </div>
                  ))
                )}
              </div>
            )
          })}
        </div>
      </div>
      {rows.every((row) => getNote?.(row) !== undefined) && <p class="empty">{empty}</p>}
    </div>
  )
}

function HeaderCell<Row>({
  column,
  sorting,
  onSort,
}: {
  readonly column: Column<Row>
  readonly sorting: Sorting | undefined
  readonly onSort: ((sorting: Sorting) => void) | undefined
}) {
  const { id, title, sortBy } = column
  const isSorted = sorting?.id === id
  const direction = sorting?.isDescending ? 'descending' : 'ascending'
  if (!sortBy || !onSort)
    return (
      <div role="columnheader" class={`cell c-${id}`}>
        {title}
      </div>
    )
  return (
    <div role="columnheader" class={`cell c-${id}`} aria-sort={isSorted ? direction : 'none'}>
      <button type="button" onClick={() => onSort({ id, isDescending: isSorted && !sorting.isDescending })}>
        {title}
        {isSorted && <span aria-hidden="true">{sorting.isDescending ? ' ↓' : ' ↑'}</span>}
      </button>
    </div>
  )
}

/** Sorts rows by the column in `sorting`, then by their keys. */
export function sortRows<Row>(
  rows: Iterable<Row>,
  columns: readonly Column<Row>[],
  { id, isDescending }: Sorting,
  getKey: (row: Row) => string,
): Row[] {
  const { sortBy } = columns.find((column) => column.id === id) ?? {}
  const by = typeof sortBy === 'function' ? sortBy : getKey
  const sign = isDescending ? -1 : 1
  return [...rows]
    .map((row) => ({ row, value: by(row), key: getKey(row) }))
    .sort((a, b) => {
      if (a.value !== b.value) return a.value < b.value ? -sign : sign
      return a.key < b.key ? -1 : 1
    })
    .map(({ row }) => row)
}
