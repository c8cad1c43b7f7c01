-- An approval waits no more for people who can only cancel it: no SQL knows which these are, so the rows are made again from the line.
DELETE FROM approval_places;

DELETE FROM approval_entries;

DELETE FROM follower_cursors WHERE follower = 'approvals';
