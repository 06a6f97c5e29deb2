import t from 'tap'
import { fileNameError, pathError } from '../../lib/files/name.js'

const refused: Record<string, string[]> = {
  'paths with "." or ".." segments': ['..', '../x', 'a/../../x', 'a/..', '.', './a', 'a/./b'],
  'absolute paths': [
    '/',
    '/etc/passwd',
    '//server/share',
    'C:',
    'C:/x',
    'c:x',
    '\\\\server\\share',
    '\\x',
    'a\\..\\b',
    '\\\\?\\C:\\x',
  ],
  'empty path segments': ['', 'a//b', 'a/'],
  'control characters': ['a\0', '\0', 'a\u0000.txt', 'a\nb', 'a\u007fb', '\u001b[31m'],
  'names that Windows interprets differently': [
    'a:stream',
    'a?',
    'a*',
    'a|b',
    '"a"',
    '<a>',
    'a.',
    'a ',
    'a./b',
    '... ',
  ],
  'Windows device names': [
    'CON',
    'con',
    'nul.txt',
    'dir/NUL',
    'COM1',
    'lpt9.log',
    'aux.tar.gz',
    'CONIN$',
    'com¹',
    'nul .txt',
  ],
  'lone surrogates': ['a\ud800', '\udc00b'],
  'names and paths that are too long': ['x'.repeat(256), 'ü'.repeat(128), 'x/'.repeat(600) + 'x'],
  'the names of partially written files': ['.telepathine-partial-abc', 'a/.telepathine-partial-abc'],
}

for (const [what, names] of Object.entries(refused)) {
  t.test(`rejects ${what}`, async (t) => {
    for (const name of names) t.type(fileNameError(name), 'string', JSON.stringify(name))
  })
}

t.test('accepts names that are valid on every system', async (t) => {
  const names = [
    'a',
    'a.txt',
    'a/b/c',
    '.hidden',
    '...x',
    '..a',
    'a..b',
    'ü/日本語/😀.txt',
    'e\u0301',
    'with space',
    '__proto__',
    'constructor',
    'console',
    'com',
    'com10',
    'null',
    "it's $(echo) %2e%2e `x`;",
    '-rf',
    '~',
    'x'.repeat(255),
  ]
  for (const name of names) t.equal(fileNameError(name), undefined, JSON.stringify(name))
})

t.test("pathError() applies the given platform's rules, and rejects paths that escape the directory", async (t) => {
  const windows = ['C:/x', 'c:x', String.raw`a\..\..\x`, 'NUL.txt', 'a:b', 'a.', 'what?']
  for (const path of windows) {
    t.equal(pathError(path, 'linux'), undefined, path)
    t.type(pathError(path, 'win32'), 'string', path)
  }
  for (const path of [
    ...(refused['paths with "." or ".." segments'] ?? []),
    '/',
    '/etc/passwd',
    '',
    'a//b',
    'a/',
    'a\0',
    'x'.repeat(256),
  ]) {
    t.type(pathError(path, 'linux'), 'string', JSON.stringify(path))
  }
})
