// The `memcached` npm package: text protocol.
'use strict';
const Memcached = require('memcached');
const { address, large, unicode, call, run, same } = require('./values.js');

run(async () => {
    const client = new Memcached(address);
    const send = (name, ...args) => call(client, name, ...args);
    for (const [key, value] of [['s1', '1'], ['s2', large], ['s3', unicode], ['s4', { a: [1] }]]) {
        same(await send('set', key, value, 100), true, key);
        same(await send('get', key), value, key);
    }
    await Promise.all([...Array(100).keys()].map((i) => send('set', `t${i}`, `${i}`, 0)));
    const found = await send('getMulti', [...Array(150).keys()].map((i) => `t${i}`));
    same(Object.keys(found).length, 100, 'getMulti');
    same(await send('incr', 's1', 4), 5, 'incr');
    same(await send('decr', 's1', 9), 0, 'decr');
    const { cas } = await send('gets', 's3');
    same(await send('cas', 's3', 'new', cas, 0), true, 'cas');
    same(await send('cas', 's3', 'newer', cas, 0), false, 'cas with a stale token');
    same(await send('append', 's3', 's'), true, 'append');
    same(await send('prepend', 's3', 'a '), true, 'prepend');
    same(await send('get', 's3'), 'a news', 'append and prepend');
    same(await send('touch', 's3', 100), true, 'touch');
    same(await send('del', 's3'), true, 'del');
    same(await send('get', 's3'), undefined, 'after del');
    same((await send('version'))[0].version.startsWith('1.6.'), true, 'version');
    same((await send('stats')).length, 1, 'stats');
    same((await send('settings')).length, 1, 'settings');
    same((await send('items')).length, 1, 'items');
    same((await send('slabs')).length, 1, 'slabs');
    return 'text, multi, cas, stats';
});
