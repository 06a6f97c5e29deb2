import { useState } from 'preact/hooks'
import { isSharedOwner } from '../../http/live/key-order.js'
import type { KeyRow, ValueView } from '../../http/live/protocol.js'
import { Action, Field, useWriteAccess } from '../components/form.js'
import { ErrorText, SidePanel, Text } from '../components/text.js'
import { escapeInvisibleJSON, escapeInvisibleLines, formatBytes, formatCount, formatInterval } from '../data/format.js'
import { useNow, useSharedState } from '../data/hooks.js'
import { deleteKey, explainReadOnly, type KeyName, replaceValue, setKey } from '../data/key-writes.js'
import { usePolling } from '../data/polling.js'
import { request } from '../data/request.js'

/** Shows a key with its full value. `row` is its row in the search result, if it still has one. */
export function KeyDetails(props: {
  readonly name: KeyName
  readonly row: KeyRow | undefined
  readonly close: () => void
}) {
  const { name, row, close } = props
  const { feed } = useSharedState()
  const { mayWrite } = useWriteAccess()
  /** The value as it was when the user clicked Edit. */
  const [edited, setEdited] = useState<ValueView>()
  const { value: view, error } = usePolling<ValueView>(['live', 'value'], {
    query: { peer: name.peer, key: name.key },
    version: row,
    // A load balancer can send the request to a peer that doesn't have the latest version yet.
    isFinal: ({ version }) => version === row?.version,
  })
  const readOnlyReason = explainReadOnly(feed, name.peer)
  return (
    <SidePanel title={name.key} label="Selected key" close={close}>
      {error?.status === 404 ? <p>This key no longer exists.</p> : <ErrorText of={error} />}
      {view === undefined ? !error && <p class="faint">…</p> : <Value owner={name.peer} view={view} />}
      {mayWrite && readOnlyReason !== undefined && (
        <p class="faint">
          <Text of={readOnlyReason} />
        </p>
      )}
      {edited ? (
        <EditForm name={name} view={edited} close={() => setEdited(undefined)} />
      ) : (
        mayWrite &&
        view &&
        readOnlyReason === undefined && (
          <div class="buttons">
            <button type="button" onClick={() => setEdited(view)}>
              Edit
            </button>
            <Action label="Delete" act={() => deleteKey(feed, name).then(close)} />
          </div>
        )
      )}
    </SidePanel>
  )
}

function Value({ owner, view }: { readonly owner: string; readonly view: ValueView }) {
  const { type, text, format, by, bytes, version, expiresAt } = view
  const now = useNow()
  const facts = [
    ...(isSharedOwner(owner) ? [owner] : [`set by ${owner}`, `version ${formatCount(version)}`]),
    ...(by === undefined ? [] : [`set by ${by}`]),
    ...(bytes === 0 ? [] : [formatBytes(bytes)]),
    ...(expiresAt === null
      ? []
      : [`expires in ${formatInterval(Math.max(1, Math.ceil((expiresAt - now) / 1_000)) * 1_000)}`]),
  ]
  // Show a string's line breaks instead of their escape sequences.
  const shown = type === 'string' && format === 'json' ? `"${JSON.parse(text) as string}"` : text
  return (
    <>
      <p class="faint">
        <b class="tag type">{type}</b> <Text of={facts.join(', ')} />
        {format === 'truncated' && '. Only the start is shown.'}
      </p>
      <pre tabIndex={0} aria-label="Value">
        {escapeInvisibleLines(shown)}
      </pre>
    </>
  )
}

function EditForm({
  name,
  view,
  close,
}: {
  readonly name: KeyName
  readonly view: ValueView
  readonly close: () => void
}) {
  const { feed } = useSharedState()
  const isJSON = view.format === 'json'
  /** The value that the user knows Save will replace. */
  const [expected, setExpected] = useState(view.text)
  const save = async (field: (name: string) => string): Promise<void> => {
    const [value, ttl] = [field('value'), field('ttl').trim()]
    if (value === '') throw new Error('Enter a value. An empty string is written "".')
    const query = { peer: name.peer, key: name.key }
    const current = await request<ValueView>(feed, 'GET', ['live', 'value'], { query })
    if (current.text !== expected) {
      setExpected(current.text)
      throw new Error('Someone has changed the value. Check it above, and save again. Set replaces any value.')
    }
    await (ttl === '' ? replaceValue(feed, name, value, current.expiresAt) : setKey(feed, name, value, ttl))
    close()
  }
  return (
    <Action label="Save" act={save}>
      {!isJSON && (
        <p class="warn">
          {view.format === 'truncated' ? 'This value is too large to edit.' : "JSON can't hold this value."} Saving
          replaces all of it.
        </p>
      )}
      <textarea
        name="value"
        aria-label="New value"
        placeholder="new value: JSON or text"
        rows={8}
        spellcheck={false}
        autocapitalize="off"
        defaultValue={isJSON ? escapeInvisibleJSON(view.text) : ''}
      />
      <Field name="ttl" label="new TTL (optional)" />
      <button type="button" onClick={close}>
        Cancel
      </button>
    </Action>
  )
}
