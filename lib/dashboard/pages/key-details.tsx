import { useState } from 'preact/hooks'
import { isSharedOwner } from '../../http/live/key-order.js'
import type { KeyRow, ValueView } from '../../http/live/protocol.js'
import { Action, Field, useWriteAccess } from '../components/form.js'
import { ErrorText, SidePanel, Text } from '../components/text.js'
import { escapeInvisibleJSON, escapeInvisibleLines, formatBytes, formatCount, formatInterval } from '../data/format.js'
import { useNow, useSharedState } from '../data/hooks.js'
import { deleteKey, explainReadOnly, type KeyName, setKey } from '../data/key-writes.js'
import { usePolling } from '../data/polling.js'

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
    ...(expiresAt === null ? [] : [`expires in ${formatRemaining(expiresAt - now)}`]),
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
  const [ttl] = useState(view.expiresAt === null ? '' : formatRemaining(view.expiresAt - feed.now()))
  const isJSON = view.format === 'json'
  const save = async (field: (name: string) => string): Promise<void> => {
    if (field('value') === '') throw new Error('Enter a value. An empty string is written "".')
    await setKey(feed, name, field('value'), field('ttl'))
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
      <label>
        TTL <Field name="ttl" label="none" value={ttl} />
      </label>
      <button type="button" onClick={close}>
        Cancel
      </button>
    </Action>
  )
}

/** Formats the remaining time of a TTL, rounded up to seconds. */
function formatRemaining(ms: number): string {
  return formatInterval(Math.max(1, Math.ceil(ms / 1_000)) * 1_000)
}
