import t from 'tap'
import { sanitizeText, renderLine, fitToWidth, renderTable, displayWidth } from '../../../lib/cli/top/style.js'

t.test('truncates and pads strings to a display width, including wide characters', async (t) => {
  t.equal(fitToWidth('abc', 5), 'abc  ')
  t.equal(fitToWidth('abc', 5, 'right'), '  abc')
  t.equal(fitToWidth('abcdef', 4), 'abc…')
  t.equal(fitToWidth('abc', 0), '')
  t.equal(displayWidth('漢字'), 4)
  t.equal(displayWidth('✅⚡⭐'), 6)
  t.equal(displayWidth('▁█…φ'), 4)
  t.equal(fitToWidth('漢字漢字', 4), '漢… ')
  t.equal(fitToWidth('👍👍', 3), '👍…')
  t.equal(displayWidth('e\u0301'), 1)
  for (const text of ['abcdef', '漢字漢字', 'a漢b字', '👍👍👍']) {
    for (let width = 1; width < 10; width++)
      t.equal(displayWidth(fitToWidth(text, width)), width, `${text} in ${width}`)
  }
})

t.test('removes control, bidirectional and invisible characters', async (t) => {
  t.equal(sanitizeText('\u001b[31mred\u001b[0m'), 'red')
  t.equal(sanitizeText('\u001b]0;title\u0007x'), 'x')
  t.equal(sanitizeText('a\r\nb\tc\u0007\u009b1m'), 'a  b c ')
  t.equal(sanitizeText('10.0.0.1\u202e:0009\u200b\u2066\ufeff\u00ad'), '10.0.0.1:0009')
  t.equal(sanitizeText('Zoë 漢字 👍'), 'Zoë 漢字 👍')
})

t.test('truncates a line to the terminal width, with or without colours', async (t) => {
  const line = [
    { text: 'alive', look: 'good' as const },
    { text: ' and well', look: 'usual' as const },
  ]
  t.equal(renderLine(line, 80, false), 'alive and well')
  t.equal(renderLine(line, 80, true), '\u001b[32malive\u001b[0m and well')
  t.equal(renderLine(line, 8, false), 'alive a…')
  t.equal(renderLine(line, 3, true), '\u001b[32mal…\u001b[0m')
})

t.test('each table column is as wide as its widest cell', async (t) => {
  const lines = renderTable(
    [{ title: 'NAME' }, { title: 'N', align: 'right' }],
    [[{ text: '漢字漢字' }, { text: '1' }], [{ text: 'a' }, { text: '100' }], []],
  )
  t.strictSame(
    lines.map((line) => renderLine(line, 80, false)),
    ['NAME        N', '漢字漢字    1', 'a         100', ''],
  )
})
