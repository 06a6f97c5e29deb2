import type { Page } from 'playwright-core'
import t from 'tap'
import { served } from '../../http/fixtures/ask.js'
import { button, flaws, openView, shows, submit } from '../fixtures/page.js'
import { Relay } from '../fixtures/relay.js'

const firstKeys = (page: Page): Promise<string[]> =>
  page.locator('.keys .body .c-key').evaluateAll((cells) => cells.slice(0, 3).map((cell) => cell.textContent ?? ''))

t.test('Set applies the TTL that was typed, or rejects it', async (t) => {
  const a = await served(t)
  const map = a.map('m')
  map.set('first', 1)
  const page = await openView(t, a, 'state')
  await page.getByLabel('Owner').selectOption('map m')
  for (const [ttl, ms, shown] of [
    ['100s', 100_000, '1 min 40 s'],
    ['5 min', 300_000, '5 min'],
    ['90.5', 90_500, '1 min 30 s 500 ms'],
  ] as const) {
    const before = Date.now()
    const text = await submit(page, 'Set', { key: ttl, value: '1', ttl })
    t.equal(text, `Set "${ttl}" in map m to a number, with a TTL of ${shown}.`)
    const setAt = (map.entry(ttl)?.expiresAt ?? 0) - ms
    t.ok(setAt > before - 3_000 && setAt < Date.now() + 10, ttl)
  }
  for (const ttl of ['1,5', '-5', '0']) {
    t.match(await submit(page, 'Set', { key: 'bad', ttl }), `The TTL must be a positive duration`)
  }
  t.equal(map.has('bad'), false)
})

t.test('Set rejects numbers that would change, and keys that it cannot send', async (t) => {
  const a = await served(t)
  const page = await openView(t, a, 'state')
  t.match(await submit(page, 'Set', { key: 'k', value: '1234567890123456789' }), 'would become 1234567890123456800.')
  t.match(await submit(page, 'Set', { key: 'k', value: '[1e999]' }), 'would become Infinity.')
  t.equal(await submit(page, 'Set', { key: '', value: '1' }), 'Enter a key.')
  t.match(await submit(page, 'Set', { key: '..' }), `A browser can't put the name ".." in a URL.`)
  t.equal(a.get('k'), undefined)
  t.match(await submit(page, 'Set', { key: 'k', value: '"1234567890123456789"' }), `on ${a.name} to a string`)
  t.equal(a.get('k'), '1234567890123456789')
})

t.test('Set changes the open entry, or says why it cannot', async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  a.map('settings').set('mode', 'night')
  a.counter('served').add(1)
  b.set('theirs', 1)
  const page = await openView(t, a, 'state')
  await button(page, 'mode').click()
  t.match(await submit(page, 'Set', { key: 'mode', value: 'day' }), 'Set "mode" in map settings')
  await shows(page, '.value pre', '"day"')
  await button(page, 'theirs').click()
  t.match(await submit(page, 'Set', { key: 'theirs' }), `Only ${b.name} can change this key.`)
  await button(page, 'served').click()
  t.match(await submit(page, 'Set', { key: 'served' }), "The dashboard can't change counters.")
  t.strictSame(
    ['mode', 'theirs', 'served'].map((key) => a.get(key)),
    [undefined, undefined, undefined],
  )
})

t.test('Edit keeps the parts of a value and the TTL that the user leaves alone', async (t) => {
  const a = await served(t)
  const map = a.map('settings')
  const value = { id: '12345', text: 'a\r\nb\u202e\u2028', level: 1 }
  const expiresAt = Date.now() + 7_200_000
  map.set('mode', value, expiresAt)
  a.set('bytes', Buffer.from('hi'))
  const page = await openView(t, a, 'state')
  await button(page, 'mode').click()
  await button(page, 'Edit').click()
  const editor = page.getByLabel('New value')
  await editor.fill((await editor.inputValue()).replace('"level": 1', '"level": 2'))
  map.set('other', 1)
  await button(page, 'other').waitFor()
  t.strictSame(await flaws(page), [])
  await button(page, 'Save').click()
  await shows(page, '.value pre', '"level": 2')
  t.strictSame(map.get('mode'), { ...value, level: 2 })
  t.ok(Math.abs((map.entry('mode')?.expiresAt ?? 0) - expiresAt) < 50)
  await button(page, 'bytes').click()
  await button(page, 'Edit').click()
  await shows(page, '.value', "JSON can't hold this value.")
  t.match(await submit(page, 'Save', {}), 'Enter a value.')
  t.strictSame(a.get('bytes'), Buffer.from('hi'))
})

t.test('Save asks before it replaces a concurrent write, and never revives a key', async (t) => {
  const a = await served(t)
  const map = a.map('m')
  map.set('k', 1)
  const page = await openView(t, a, 'state')
  await button(page, 'k').click()
  await button(page, 'Edit').click()
  map.set('k', 2, Date.now() + 3_600_000)
  t.match(await submit(page, 'Save', { value: '3', ttl: 'none' }), 'Someone has changed the value.')
  map.set('k', 2.5, Date.now() + 3_600_000)
  t.match(await submit(page, 'Save', { value: '3' }), 'Someone has changed the value.')
  t.equal(map.get('k'), 2.5)
  await button(page, 'Save').click()
  await shows(page, '.value pre', '3')
  t.equal(map.entry('k')?.expiresAt, undefined)
  await button(page, 'Edit').click()
  map.delete('k')
  t.match(await submit(page, 'Save', { value: '4' }), 'has no key "k"')
  t.equal(map.has('k'), false)
})

t.test('values show their types, whatever their keys are', async (t) => {
  const a = await served(t)
  const cases = [
    ['.', '12345', 'string', '"12345"', '"12345"'],
    ['..', 12345, 'number', '12345', '12345'],
    ['nan', NaN, 'number', 'NaN', 'NaN'],
    ['buffer', Buffer.from('hi'), 'Buffer', '<Buffer of 2 bytes, in hex: 6869>', '<2 bytes>'],
    ['nested', [5n, new Set()], 'array', '[\n  5n,\n  Set[]\n]', '[5n,Set[]]'],
  ] as const
  for (const [key, value] of cases) a.map('m').set(key, value)
  const page = await openView(t, a, 'state')
  for (const [key, , ...expected] of cases) {
    await button(page, key).click()
    const places = ['.value .type', '.value pre', '.chosen .c-value']
    t.strictSame(await Promise.all(places.map((place) => page.locator(place).innerText())), expected)
  }
})

t.test('sorting covers all keys, and stays correct as they change', async (t) => {
  const a = await served(t)
  for (let i = 0; i < 5_025; i++) a.set(`key ${i}`, 'x'.repeat(i % 5_000))
  const page = await openView(t, a, 'state')
  await shows(page, '.note', 'first 500 of 5,025')
  await button(page, 'Size').click()
  await button(page, 'Size').click()
  await shows(page, '.keys [aria-rowindex="2"]', 'key 4999')
  t.strictSame(await firstKeys(page), ['key 4999', 'key 4998', 'key 4997'])
  for (let i = 4_000; i < 5_000; i++) a.set(`key ${i}`, '')
  await shows(page, '.keys [aria-rowindex="2"]', 'key 3999')
  a.set('key 7', 'x'.repeat(6_000))
  await shows(page, '.keys [aria-rowindex="2"]', 'key 7')
  t.strictSame(await firstKeys(page), ['key 7', 'key 3999', 'key 3998'])
})

t.test('a key that is opened while the peer is down loads once it is back', async (t) => {
  const a = await served(t)
  a.set('k', 'the value')
  const relay = await Relay.start(t, a)
  const page = await openView(t, relay, 'state')
  await button(page, 'k').waitFor()
  relay.cut()
  await button(page, 'k').click()
  await shows(page, '.value', 'The peer is not responding.')
  relay.restore()
  await shows(page, '.value pre', 'the value')
  a.delete('k')
  await shows(page, '.value', 'This key no longer exists.')
  t.equal(await page.locator('.value pre, .value .bad').count(), 0)
})
